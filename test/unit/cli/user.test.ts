import {
  chmodSync,
  chownSync,
  lstatSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { Readable } from "node:stream";
import { expect, test, vi } from "vitest";
import { nodeDisk } from "../../../src/base/index.ts";
import { parsePasswordFile } from "../../../src/broker/auth/password-file.ts";
import { parsePasswordHash, verifyPassword } from "../../../src/broker/auth/password-hash.ts";
import { runCli } from "../../../src/cli/program.ts";
import { createFakeIo } from "../../support/fake-io.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const add = (name: string, file: string): Promise<number> =>
  runCli(["user", "add", name, "--scram", "--file", file], createFakeIo({ stdin: "word\n" }));
const modeOf = (path: string): number => statSync(path).mode & 0o777;

test("a password file is its owner's; the broker's group goes on reading it, others never", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    expect(await add("alice", path)).toBe(0);
    expect(modeOf(path)).toBe(0o600);
    chmodSync(path, 0o664);
    expect(await add("bob", path)).toBe(0);
    expect(modeOf(path)).toBe(0o640);
  }));

test("root changes a password file and leaves its owner", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("alice", path);
    // Only root can show it: for others both owners are themselves.
    if (process.getuid?.() === 0) chownSync(path, 1234, 5678);
    const { uid, gid } = statSync(path);
    expect(await add("bob", path)).toBe(0);
    expect(statSync(path)).toMatchObject({ uid, gid });
  }));

test("comments and the lines of others stay as they are when a user comes, changes or goes", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("alice", path);
    const alice = readFileSync(path, "utf8").trimEnd();
    writeFileSync(path, `# bob: left in May\n\n${alice}\r\n# the end`);
    expect(await add("bob", path)).toBe(0);
    const [line] = readFileSync(path, "utf8").trimEnd().split("\n").slice(-1);
    expect(line).toMatch(/^bob:\$scram/);
    expect(readFileSync(path, "utf8")).toBe(
      `# bob: left in May\n\n${alice}\r\n# the end\n${line}\n`,
    );
    const passwd = ["user", "passwd", "alice", "--scram", "--file", path];
    expect(await runCli(passwd, createFakeIo({ stdin: "other\n" }))).toBe(0);
    const changed = readFileSync(path, "utf8").split("\n");
    expect(changed[2]).toMatch(/^alice:\$scram/);
    expect(changed[2]).not.toBe(`${alice}\r`);
    expect(await runCli(["user", "rm", "alice", "--file", path], createFakeIo())).toBe(0);
    expect(readFileSync(path, "utf8")).toBe(`# bob: left in May\n\n# the end\n${line}\n`);
  }));

const namesIn = (path: string): string[] => [
  ...parsePasswordFile(readFileSync(path, "utf8")).keys(),
];
const remove = (name: string, file: string): Promise<number> =>
  runCli(["user", "rm", name, "--file", file], createFakeIo());

test("a user who is removed by way of a link is gone from the file behind it", () =>
  withTemporaryFolder(async (folder) => {
    const [path, link] = [join(folder, "users.txt"), join(folder, "link")];
    await add("alice", path);
    symlinkSync(path, link);
    expect(await remove("alice", link)).toBe(0);
    expect([namesIn(path), lstatSync(link).isSymbolicLink()]).toEqual([[], true]);
  }));

test("a user who is removed while another command waits for its password stays removed", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("mallory", path);
    const { promise: asked, resolve: read } = Promise.withResolvers<void>();
    const stdin = new Readable({ read: () => read() });
    const adding = runCli(["user", "add", "bob", "--file", path], createFakeIo({ stdin }));
    await asked;
    expect(await remove("mallory", path)).toBe(0);
    stdin.push("word\n");
    expect([await adding, namesIn(path)]).toEqual([0, ["bob"]]);
  }));

test("one command at a time changes a password file: the next waits, and not for ever", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("alice", path);
    writeFileSync(`${path}.lock`, "");
    const io = createFakeIo();
    const line = ["user", "rm", "alice", "--file", path];
    expect(await io.clock.complete(runCli(line, io))).toBe(1);
    expect(io.stderr()).toContain("users.txt.lock");
    const removing = runCli(line, io);
    await io.clock.advance(1000);
    expect(namesIn(path)).toEqual(["alice"]);
    rmSync(`${path}.lock`);
    await io.clock.advance(100);
    expect([await removing, namesIn(path)]).toEqual([0, []]);
    expect(await remove("alice", path)).toBe(2);
    expect(readdirSync(folder)).toEqual(["users.txt"]);
  }));

test("the right to read stays with the group that had it", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("alice", path);
    // Only root can show it, playing another user: for others both groups are their own.
    if (process.getuid?.() === 0) chownSync(path, 0, 5678);
    const { gid } = statSync(path);
    chmodSync(path, 0o640);
    using _other = vi.spyOn(process as Required<NodeJS.Process>, "getuid").mockReturnValue(1234);
    expect(await add("bob", path)).toBe(0);
    expect([statSync(path).gid, modeOf(path)]).toEqual([gid, 0o640]);
  }));

test("a name that would be a comment is not told as added", () =>
  withTemporaryFolder(async (folder) => {
    expect(await add("#1", join(folder, "users.txt"))).toBe(2);
  }));

test("a byte order mark is no part of the first name", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("alice", path);
    writeFileSync(path, `\uFEFF${readFileSync(path, "utf8")}`);
    expect(namesIn(path)).toEqual(["alice"]);
    expect([await remove("alice", path), namesIn(path)]).toEqual([0, []]);
  }));

test("a password that is no UTF-8 is hashed as its bytes, and never as another", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    const password = Buffer.from([0x80, 0xff, 0xe4]);
    const stdin = Buffer.concat([password, Buffer.from("\r\nmore")]);
    await runCli(["user", "add", "a", "--scram", "--file", path], createFakeIo({ stdin }));
    const hash = parsePasswordHash(parsePasswordFile(readFileSync(path, "utf8")).get("a")!)!;
    expect(await verifyPassword(hash, password)).toBe(true);
    const io = createFakeIo({ stdin, environment: { XDG_CONFIG_HOME: folder } });
    expect(await runCli(["user", "add", "a", "--url", "http://127.0.0.1:1"], io)).toBe(2);
    expect(io.stderr()).toContain("UTF-8");
  }));

test("a user is told as removed only when the folder has the new file for good", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    await add("alice", path);
    const synced: unknown[] = [];
    using _sync = vi.spyOn(nodeDisk, "syncDir").mockImplementation(async (dir) => {
      synced.push(dir, namesIn(path));
      throw new Error("EIO");
    });
    const io = createFakeIo();
    expect([await runCli(["user", "rm", "alice", "--file", path], io), io.stdout()]).toEqual([
      1,
      "",
    ]);
    expect(synced).toEqual([realpathSync(folder), []]);
  }));

/** `user add` at a terminal, which echoes what is typed unless it is in raw mode. */
async function addTyping(path: string, typed: string) {
  const keys = [...typed];
  let echoed = "";
  let isRaw = false;
  const stdin = new Readable({
    read: () => {
      const key = keys.shift();
      if (!isRaw) echoed += key ?? "";
      stdin.push(key ?? null);
    },
  });
  const setRawMode = (mode: boolean): void => {
    isRaw = mode;
  };
  const io = createFakeIo({ stdin: Object.assign(stdin, { isTTY: true, setRawMode }) });
  const exit = await runCli(["user", "add", "a", "--scram", "--file", path], io);
  return { exit, shown: echoed + io.stderr(), isRaw, exits: io.exits };
}

test("a password at a terminal is asked for twice, can be corrected, and is not shown", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    const shown = "password: \nonce more: \n";
    expect(await addTyping(path, "no\x15wöü\x7frd\rwörd\n")).toEqual({
      exit: 0,
      shown,
      isRaw: false,
      exits: [],
    });
    const hash = parsePasswordHash(parsePasswordFile(readFileSync(path, "utf8")).get("a")!)!;
    expect(await verifyPassword(hash, Buffer.from("wörd"))).toBe(true);
  }));

test.each([
  ["two that differ", "word\rward\r", []],
  ["Ctrl-D", "word\rword\x04", []],
  ["Ctrl-C", "word\rword\x03", [130]],
])("no password is set behind %s, and the terminal is as it was", (_name, typed, exits) =>
  withTemporaryFolder(async (folder) => {
    const ended = await addTyping(join(folder, "users.txt"), typed);
    expect(ended).toMatchObject({ exit: 2, isRaw: false, exits });
    expect(readdirSync(folder)).toEqual([]);
  }),
);

test("CRLF at a terminal ends one line, not two", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "users.txt");
    expect((await addTyping(path, "word\r\nword\r\n")).exit).toBe(0);
    const hash = parsePasswordHash(parsePasswordFile(readFileSync(path, "utf8")).get("a")!)!;
    expect(await verifyPassword(hash, Buffer.from("word"))).toBe(true);
  }));

test.each([
  ["SIGHUP", 129],
  ["SIGQUIT", 131],
])("%s at the prompt gives the terminal its echo back, and ends the command", (signal, code) =>
  withTemporaryFolder(async (folder) => {
    const asked = Promise.withResolvers<void>();
    const stdin = new Readable({ read: () => asked.resolve() });
    const setRawMode = vi.fn();
    const io = createFakeIo({ stdin: Object.assign(stdin, { isTTY: true, setRawMode }) });
    const exit = runCli(["user", "add", "a", "--file", join(folder, "users.txt")], io);
    await asked.promise;
    io.signals.emit(signal);
    expect([setRawMode.mock.lastCall, io.exits]).toEqual([[false], [code]]);
    stdin.push(null);
    await exit;
    expect(io.signals.eventNames()).toEqual([]);
  }),
);
