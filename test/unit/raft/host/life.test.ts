import { expect, test, vi } from "vitest";
import {
  crc32,
  type Disk,
  SeededRandom,
  SimClock,
  SimDisk,
  writeFully,
} from "../../../../src/base/index.ts";
import { encodeStart } from "../../../../src/raft/host/life.ts";
import {
  adoptLife,
  beginLife,
  findLifeFault,
  type Life,
  renewLife,
  retireLife,
  reviveLife,
} from "../../../../src/raft/index.ts";

const path = "raft/starts";

test("a slot is as docs/formats/raft.md shows it", () => {
  const hex = encodeStart({ start: 3, mark: "ab".repeat(16) }, 512).toString("hex");
  expect(hex).toBe(`464c5253000100000000000000000003${"ab".repeat(16)}${"00".repeat(476)}23e5c8db`);
});

test("what a slot says of copies lies where former releases write zeros, and read nothing", () => {
  const tail = { logFlush: 5, logBirthMs: 6, birthMs: 9, formerNodeMax: 7 };
  const life = { start: 3, mark: "ab".repeat(16), isRetired: true, ...tail };
  expect(encodeStart(life, 512).toString("hex", 0, 508)).toBe(
    `464c5253000100010000000000000003${"ab".repeat(16)}${"00".repeat(451)}${["05", "06", "09", "07"].join("00".repeat(7))}`,
  );
});

async function machine(seed = 5) {
  const clock = new SimClock();
  const disk = new SimDisk({ clock, random: new SeededRandom(seed) });
  const random = new SeededRandom(6);
  await clock.complete(disk.attach().makeDir("raft"));
  const begin = (): Promise<Life | undefined> =>
    clock.complete(beginLife(disk.attach(), "raft", random));
  return { clock, disk, begin };
}

test("a start is counted before it says anything, over power cuts and in place", async () => {
  const { disk, begin } = await machine();
  const lives: Life[] = [];
  for (let count = 0; count < 5; count++) {
    lives.push((await begin()) as Life);
    disk.crash();
    if (count === 0) disk.setCapacity(0);
  }
  expect(lives.map(({ start }) => start)).toEqual([1, 2, 3, 4, 5]);
  expect(new Set(lives.map(({ mark }) => mark)).size).toBe(5);
});

test("no start that may have said something is forgotten in a power cut at any moment", async () => {
  for (let afterMs = 0; afterMs < 12; afterMs += 0.25) {
    const { clock, disk, begin } = await machine();
    await begin();
    let said = 1;
    void begin().then(
      (life) => {
        said = (life as Life).start;
      },
      () => undefined,
    );
    await clock.advance(afterMs);
    disk.crash();
    expect((await begin())?.start).toBeGreaterThan(said);
  }
});

test("nor is a renewal that may have been said, which takes no space", async () => {
  for (let afterMs = 0; afterMs < 12; afterMs += 0.25) {
    const { clock, disk, begin } = await machine();
    let said = (await begin()) as Life;
    disk.setCapacity(0);
    said = await clock.complete(renewLife(disk.attach(), "raft", said));
    void renewLife(disk.attach(), "raft", said).then(
      (life) => {
        said = life;
      },
      () => undefined,
    );
    await clock.advance(afterMs);
    disk.crash();
    expect((await begin())?.start).toBeGreaterThan(said.start);
  }
});

test("what was heard of others by the last renewal is known to all later starts", async () => {
  const { clock, disk, begin } = await machine();
  const heard = new Map([["d2".repeat(16), { start: 3_000_001, mark: "ab".repeat(16) }]]);
  await clock.complete(renewLife(disk.attach(), "raft", { ...((await begin()) as Life), heard }));
  disk.crash();
  await begin();
  expect(await begin()).toMatchObject({ start: 1_000_003, heard });
});

test("a slot that is damaged is written before the one that is whole", async () => {
  for (const slot of [0, 1]) {
    const { clock, disk, begin } = await machine();
    const life = (await begin()) as Life;
    disk.flipBit(path, slot * 512 * 8 + 100);
    const whole = () => disk.peek(path).toString("hex", (1 - slot) * 512, (2 - slot) * 512);
    const before = whole();
    disk.inject({ on: "fdatasync", fails: "EIO" });
    await expect(clock.complete(renewLife(disk.attach(), "raft", life))).rejects.toThrow();
    expect(whole()).toBe(before);
  }
});

test("a bit of either slot may rot, of both slots not; a newer format is refused by name", async () => {
  for (const slot of [0, 1]) {
    const { disk, begin } = await machine();
    await begin();
    disk.flipBit(path, slot * 512 * 8 + 100);
    expect((await begin())?.start).toBe(2);
  }
  const { disk, begin } = await machine();
  await begin();
  for (const slot of [0, 1]) disk.flipBit(path, slot * 512 * 8 + 100);
  await expect(begin()).rejects.toMatchObject({ code: "RAFT_DIR_DAMAGED" });
  const later = await machine();
  await later.begin();
  const newer = encodeStart({ start: 9, mark: "ab".repeat(16) }, 0);
  newer.writeUInt16BE(2, 4);
  newer.writeUInt32BE(crc32(newer.subarray(0, 508), 0), 508);
  const file = await later.clock.complete(later.disk.attach().open(path, "write"));
  await later.clock.complete(writeFully(file, newer, 0));
  await expect(later.begin()).rejects.toMatchObject({
    code: "RAFT_DIR_NEWER",
    message: expect.stringMatching(
      /: start the release that wrote this directory, or a later one$/,
    ),
  });
});

test("a first start that was cut off behind its name is counted for good by the next", async () => {
  for (let seed = 0; seed < 20; seed++) {
    const { clock, disk, begin } = await machine(seed);
    await clock.complete((await clock.complete(disk.open(path, "create"))).close());
    expect((await begin())?.start).toBe(1);
    disk.crash();
    expect((await begin())?.start).toBe(2);
  }
});

test("a first start that was killed behind its count is made durable by the next", async () => {
  for (let seed = 0; seed < 20; seed++) {
    const { clock, disk, begin } = await machine(seed);
    const file = await clock.complete(disk.open(path, "create"));
    await clock.complete(writeFully(file, encodeStart({ start: 1, mark: "ab".repeat(16) }, 0), 0));
    disk.kill();
    expect((await begin())?.start).toBe(2);
    disk.crash();
    expect((await begin())?.start).toBe(3);
  }
});

test("a retired directory counts no start until it is revived, and neither takes space", async () => {
  const { clock, disk, begin } = await machine();
  const life = (await begin()) as Life;
  disk.setCapacity(0);
  await clock.complete(retireLife(disk.attach(), "raft", life));
  disk.crash();
  for (const _ of [1, 2]) await expect(begin()).rejects.toMatchObject({ code: "RAFT_DIR_COPIED" });
  await clock.complete(reviveLife(disk.attach(), "raft", new SeededRandom(7), 3));
  disk.crash();
  await clock.complete(renewLife(disk.attach(), "raft", (await begin()) as Life));
  expect(await begin()).toMatchObject({ start: 1_000_004, formerNodeMax: 3 });
});

test("without space for the first count a directory starts, and says no life", async () => {
  const { disk, begin } = await machine();
  disk.setCapacity(0);
  expect(await begin()).toBeUndefined();
});

/** On a volume that says when files were made. */
async function dated(birthMs: number | undefined) {
  const { clock, disk: volume } = await machine();
  const disk = volume.attach();
  const random = new SeededRandom(7);
  await clock.complete(disk.makeDir("log"));
  const births = vi.spyOn<Disk, "birthMs">(disk, "birthMs").mockResolvedValue(birthMs);
  const begin = async () => (await clock.complete(beginLife(disk, "raft", random)))!;
  return { clock, disk, random, births, begin, first: await begin() };
}

test("no start is counted in a copy of the file, behind a renewal too, until it is adopted", async () => {
  const { clock, disk, births, begin, first } = await dated(1000);
  const renewed = await clock.complete(renewLife(disk, "raft", first));
  births.mockResolvedValue(2000);
  await expect(begin()).rejects.toMatchObject({ code: "RAFT_DIR_DISPLACED" });
  expect(await clock.complete(adoptLife(disk, "raft"))).toBe(true);
  expect((await begin()).start).toBe(renewed.start + 1);
  births.mockResolvedValue(3000);
  expect(await clock.complete(findLifeFault(disk, "raft"))).toBe("displaced");
});

test("a recovery lets a copy start", async () => {
  const { clock, disk, random, births, begin } = await dated(1000);
  births.mockResolvedValue(2000);
  await clock.complete(reviveLife(disk, "raft", random, 3));
  expect((await begin()).birthMs).toBe(2000);
});

test("a directory that was called a copy cannot be adopted", async () => {
  const { clock, disk, births, first } = await dated(1000);
  await clock.complete(retireLife(disk, "raft", first));
  births.mockResolvedValue(2000);
  const adopting = clock.complete(adoptLife(disk, "raft"));
  await expect(adopting).rejects.toMatchObject({ code: "RAFT_DIR_COPIED" });
});

test.each([
  [undefined, 2000],
  [1000, undefined],
])("a birth that is not known refuses nothing: %s, then %s", async (before, after) => {
  const { births, begin } = await dated(before);
  births.mockResolvedValue(after);
  expect((await begin()).start).toBe(2);
});

test.each([
  ["first", 0, { hangs: true }],
  ["first", 0, { fails: "EIO" }],
  ["second", 1, { hangs: true }],
] as const)("a power cut behind an unsynced %s slot loses no count (%#)", async (_, skip, how) => {
  for (let seed = 0; seed < 600; seed++) {
    const { clock, disk, begin } = await machine(seed);
    for (const fault of [
      { skip, ...how },
      { skip: seed % 2, hangs: true },
    ]) {
      disk.kill();
      disk.inject({ on: "fdatasync", ...fault });
      beginLife(disk.attach(), "raft", new SeededRandom(clock.elapsedMs())).catch(() => undefined);
      await clock.advance(100);
    }
    disk.crash();
    expect(await begin()).toBeDefined();
  }
});
