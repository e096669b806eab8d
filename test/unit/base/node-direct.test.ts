import fs from "node:fs";
import { join } from "node:path";
import * as fc from "fast-check";
import { afterEach, expect, test, vi } from "vitest";
import {
  createNodeDisk,
  type DiskFile,
  type FileCalls,
  nodeDisk,
  writeFully,
} from "../../../src/base/index.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const block = 4096;
const leftover = 0xee;
const ext4 = 0xef53;
const anywhere = { spareEnd: Number.POSITIVE_INFINITY, isAckedEarly: false };

type Rig = {
  readonly file: DiskFile;
  readonly content: () => Buffer;
  /** As "direct|cached|read POSITION+SIZE". */
  readonly calls: string[];
  /** Errno, or bytes that are taken, of the next direct writes. */
  readonly answers: Array<string | number>;
};

afterEach(() => vi.restoreAllMocks());

const errorOf = (code: string) => Object.assign(new Error(code), { code });

/** A used file of sixteen blocks on a volume of this type, whatever the real one can do. */
function withFile(use: (rig: Rig) => Promise<void>, { type = ext4, openErrno = "" } = {}) {
  type Back = (error: Error | null, value?: number) => void;
  const [calls, answers]: [Rig["calls"], Rig["answers"]] = [[], []];
  let directFd: number | undefined;
  const open = (path: string, flags: string | number, ...rest: unknown[]): void => {
    const back = rest.at(-1) as Back;
    if (typeof flags === "string") return back(null, fs.openSync(path, flags));
    if (openErrno !== "") return back(errorOf(openErrno));
    expect(flags).toBe(fs.constants.O_WRONLY | fs.constants.O_DIRECT);
    directFd = fs.openSync(path, "r+");
    back(null, directFd);
  };
  type Call = [fd: number, bytes: Buffer, offset: number, size: number, at: number, back: Back];
  const write = (...[fd, bytes, offset, size, at, back]: Call): void => {
    calls.push(`${fd === directFd ? "direct" : "cached"} ${at}+${size}`);
    const answer = (fd === directFd ? answers.shift() : undefined) ?? size;
    if (typeof answer === "string") setImmediate(back, errorOf(answer));
    else fs.write(fd, bytes, offset, answer, at, back);
  };
  const read = (...call: Call): void => {
    calls.push(`read ${call[4]}+${call[3]}`);
    fs.read(...call);
  };
  return withTemporaryFolder(async (dir) => {
    const path = join(dir, "log");
    fs.writeFileSync(path, Buffer.alloc(16 * block, leftover));
    vi.spyOn(fs.promises, "statfs").mockResolvedValue({ type } as fs.StatsFs);
    vi.spyOn(fs, "open").mockImplementation(open as typeof fs.open);
    const disk = createNodeDisk({ ...fs, write, read } as unknown as FileCalls);
    const file = await disk.open(path, "write", "direct");
    await use({ file, calls, answers, content: () => fs.readFileSync(path) });
    await file.close();
    if (directFd !== undefined) expect(() => fs.fstatSync(directFd!)).toThrow("EBADF");
  });
}

test("an append changes nothing but its own bytes, and spare ones into zeros", async () => {
  const step = fc.record({
    sizeBytes: fc.oneof(fc.integer({ min: 1, max: 2 * block }), fc.constantFrom(block, 512)),
    spareBytes: fc.nat(4 * block),
    way: fc.constantFrom(
      "direct",
      "direct",
      "direct",
      "awaited",
      "short",
      "behind a change",
      "apart",
    ),
  });
  const property = fc.asyncProperty(fc.array(step, { maxLength: 7 }), (steps) =>
    withFile(async ({ file, content, answers }) => {
      let position = 0;
      for (const [at, { sizeBytes, spareBytes, way }] of steps.entries()) {
        if (way === "short") answers.push(512);
        if (way === "apart") position += 3;
        if (way === "behind a change")
          await writeFully(file, Buffer.of(99), Math.max(0, position - 1));
        const end = position + sizeBytes;
        const wanted = content().fill(at + 1, position, end);
        const appending = { spareEnd: end + spareBytes, isAckedEarly: way === "awaited" };
        await writeFully(file, Buffer.alloc(sizeBytes, at + 1), position, appending);
        const found = content();
        for (let spare = end; spare < appending.spareEnd; spare++) {
          if (found[spare] === 0) wanted[spare] = 0;
        }
        expect(found.equals(wanted)).toBe(true);
        position = end;
      }
    }),
  );
  await fc.assert(property);
});

test("appends are one write of whole blocks each; one that is acked early goes through the cache", () =>
  withFile(async ({ file, calls }) => {
    await writeFully(file, Buffer.alloc(4000), 512, anywhere);
    await writeFully(file, Buffer.alloc(8), 4512, { ...anywhere, isAckedEarly: true });
    expect(file.direct?.wasUsed).toBe(false);
    await writeFully(file, Buffer.alloc(8), 4520, anywhere);
    expect(calls).toEqual(["read 0+512", "direct 0+8192", "cached 4096+4096", "direct 4096+4096"]);
  }));

test("a huge append, and one behind a hole, are written as they are", () =>
  withFile(async ({ file, calls }) => {
    await writeFully(file, Buffer.alloc(2_000_000), 0, anywhere);
    expect(file.direct?.wasUsed).toBe(false);
    await writeFully(file, Buffer.alloc(8), 2_000_001, anywhere);
    expect(calls).toEqual(["cached 0+2000000", "read 1998848+1153", "cached 2000001+8"]);
  }));

test("a system that refuses direct blocks is not asked again, and nothing is lost", () =>
  withFile(async ({ file, calls, answers, content }) => {
    answers.push("EINVAL");
    await writeFully(file, Buffer.from("ab"), 0, anywhere);
    await writeFully(file, Buffer.from("cd"), 2, anywhere);
    expect(calls).toEqual(["direct 0+4096", "cached 0+2", "cached 2+2"]);
    expect([file.direct?.refusal, content().toString("latin1", 0, 4)]).toEqual(["EINVAL", "abcd"]);
  }));

test.each([
  ["EIO", "DISK_IO_FAILED"],
  ["ENOSPC", "DISK_FULL"],
])("%s of a direct write is told, and not tried in another way", (errno, code) =>
  withFile(async ({ file, calls, answers }) => {
    answers.push(errno);
    await expect(writeFully(file, Buffer.of(1), 0, anywhere)).rejects.toMatchObject({ code });
    expect(calls).toHaveLength(1);
  }),
);

test.each([
  ["on btrfs", { type: 0x9123683e }, undefined],
  ["without a second descriptor", { openErrno: "EMFILE" }, "EMFILE"],
])("%s appends are usual writes", (_, volume, refusal) =>
  withFile(async ({ file, calls }) => {
    await writeFully(file, Buffer.of(1), 0, anywhere);
    expect([file.direct?.refusal, calls]).toEqual([refusal, ["cached 0+1"]]);
  }, volume),
);

test("a real ext4 or XFS takes the memory and the blocks of an append", () =>
  withTemporaryFolder(async (dir) => {
    const file = await nodeDisk.open(join(dir, "log"), "create", "direct");
    await writeFully(file, Buffer.from("ab"), 0, anywhere);
    await writeFully(file, Buffer.from("cd"), 2, anywhere);
    const { type } = await nodeDisk.space(dir);
    expect(file.direct?.wasUsed === true).toBe(type === "ext4" || type === "xfs");
    await file.close();
    expect(fs.readFileSync(file.path, "latin1").slice(0, 4)).toBe("abcd");
  }));
