// What Linux tells under /proc, as well as it lets us: the memory of this process, and who holds the
// lock of a data directory. LevelDB locks a file with fcntl; such locks are listed by inode.

import { readFileSync, statSync } from "node:fs";

let memory: NodeJS.MemoryUsage = {
  rss: 0,
  heapTotal: 0,
  heapUsed: 0,
  external: 0,
  arrayBuffers: 0,
};

/** Never throws. */
export function readMemory(): NodeJS.MemoryUsage {
  try {
    memory = process.memoryUsage();
  } catch {
    // It takes a descriptor. While there is none, the last answer stands.
  }
  return memory;
}

let mappedBytes = 0;

/**
 * What is resident, without mapped files: LevelDB maps the tables that it reads, and the system
 * takes such pages back when it needs them. Never throws.
 */
export function readOwnMemoryBytes(): number {
  try {
    const found = /^RssFile:\s*(\d+) kB/m.exec(readFileSync("/proc/self/status", "latin1"));
    mappedBytes = 1024 * Number(found?.[1] ?? 0);
  } catch {
    // No /proc, or no descriptor: the last answer stands.
  }
  return Math.max(0, readMemory().rss - mappedBytes);
}

/** Undefined where the system does not say, or says a process of another container. */
export function lockHolder(lockFile: string): number | undefined {
  try {
    const { ino } = statSync(lockFile);
    const table = readFileSync("/proc/locks", "utf8");
    return holderIn(table, ino);
  } catch {
    // No /proc, or the file went away meanwhile: the message does without.
    return undefined;
  }
}

/**
 * `1: POSIX  ADVISORY  WRITE 4711 fe:01:131098 0 EOF`. Devices are left out: behind an overlay their
 * numbers differ. More than one process on that inode number: nobody is named.
 */
export function holderIn(table: string, inode: number): number | undefined {
  const pids = new Set<number>();
  for (const line of table.split("\n")) {
    const match = /^\d+: POSIX +ADVISORY +WRITE +(\d+) +[0-9a-f]+:[0-9a-f]+:(\d+) /.exec(line);
    if (match !== null && Number(match[2]) === inode) pids.add(Number(match[1]));
  }
  const [pid] = pids;
  return pids.size === 1 && pid !== undefined && pid > 0 ? pid : undefined;
}
