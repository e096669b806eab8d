import { expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../../../src/base/index.ts";
import type { LogRecord } from "../../../../src/log/index.ts";
import { Raft } from "../../../../src/raft/core/raft.ts";
import { hostOf, ListMachine, logDir, RaftCluster } from "../../../support/raft-cluster.ts";

const texts = Array.from({ length: 100 }, (_, at) => `<${at}>`.padEnd(968, "x"));

/** Node 3 has missed 100 entries of 1,000 bytes; the share of each of two groups is five. */
async function withAbsent() {
  const cluster = new RaftCluster({ settings: { keptEntries: 1024, loadedBytesMax: 10_000 } });
  await cluster.form(3, [1, 2]);
  onTestFinished(() => cluster.close());
  await cluster.clock.advance(3_000);
  cluster.stop(cluster.station(3), "kill");
  const leader = await cluster.leader();
  for (const text of texts) await cluster.propose(leader, text);
  await cluster.clock.advance(1_000);
  const station = cluster.station(leader.node);
  const comeBack = async (): Promise<void> => {
    await cluster.restart(cluster.station(3));
    await cluster.until(() => cluster.texts(3).length === texts.length);
    expect(cluster.texts(3)).toEqual(texts);
  };
  const { counters } = hostOf(station);
  return { cluster, leader, station, disk: station.disk, counters, comeBack };
}

function spyOnCores(method: "tick" | "sendStored") {
  const spy = vi.spyOn(Raft.prototype, method);
  onTestFinished(() => spy.mockRestore());
  return spy.mock;
}

test("while a member is away, a leader holds its group's share in memory, a follower nothing", async () => {
  const { cluster } = await withAbsent();
  const ticks = spyOnCores("tick");
  await cluster.clock.advance(200);
  const cores = [...new Set(ticks.contexts as Raft[])].filter(({ lastIndex }) => lastIndex > 100);
  const held = Object.fromEntries(cores.map((raft) => [raft.role, raft.entries().length]));
  expect(held).toEqual({ leader: 5, follower: 0 });
});

test("a member that comes back gets the rest from the log, a share at a time, each once", async () => {
  const { counters, comeBack } = await withAbsent();
  const sent = spyOnCores("sendStored");
  await comeBack();
  expect(Math.max(...sent.calls.map(([, entries]) => entries?.length ?? 0))).toBeLessThanOrEqual(6);
  expect(counters.entriesReadBack).toBeGreaterThanOrEqual(95);
  expect(counters.entriesReadBack).toBeLessThan(100);
  expect(counters).toMatchObject({ snapshotsTaken: 0, readBacksFailed: 0 });
});

test("who lacks an entry that has rotted at the leader gets a snapshot", async () => {
  const { cluster, disk, counters, comeBack } = await withAbsent();
  for (const { name } of await cluster.complete(disk.list(logDir))) {
    const offset = disk.peek(`${logDir}/${name}`).indexOf("<50>");
    if (offset >= 0) disk.flipBit(`${logDir}/${name}`, 8 * offset);
  }
  await comeBack();
  expect(counters).toMatchObject({ snapshotsTaken: 1, readBacksFailed: 1 });
  await cluster.propose(await cluster.leader(), "later");
  await cluster.clock.advance(1_000);
  expect(counters.snapshotsTaken).toBe(1);
});

test("a file that cannot be opened for a while costs no snapshot, and is not tried at each turn", async () => {
  const { cluster, disk, counters, comeBack } = await withAbsent();
  const heal = disk.inject({ on: "open", path: logDir, fails: "EMFILE", times: 1_000 });
  cluster.clock.schedule(2_000, heal);
  await comeBack();
  expect(counters.snapshotsTaken).toBe(0);
  expect(counters.readBacksFailed).toBeGreaterThan(0);
  expect(counters.readBacksFailed).toBeLessThan(6);
});

test("a follower catches up under writes though each read takes longer than a tick", async () => {
  const { cluster, leader, disk } = await withAbsent();
  disk.inject({ on: "open", path: logDir, delayMs: 210, times: 10_000 });
  await cluster.restart(cluster.station(3));
  for (let count = 0; count < 150; count++) {
    await cluster.propose(leader, texts[0]!);
    await cluster.clock.advance(100);
  }
  expect(cluster.group(3).lastIndex).toBe(leader.lastIndex);
});

test.each(["is gone", "fails"])("who lacks a file that %s gets a snapshot", async (how) => {
  const { cluster, disk, counters, comeBack } = await withAbsent();
  const paths = (await cluster.complete(disk.list(logDir))).map(({ name }) => `${logDir}/${name}`);
  const path = paths.find((each) => disk.peek(each).includes("<0>"))!;
  if (how === "is gone") await cluster.complete(disk.remove(path));
  else disk.inject({ on: "open", path, fails: "EIO", times: 1_000 });
  await comeBack();
  expect(counters).toMatchObject({ snapshotsTaken: 1, readBacksFailed: 1 });
});

/** The leader's reads take a second for each record, which `change` may replace or leave out. */
function slowReads(
  { cluster, station }: Awaited<ReturnType<typeof withAbsent>>,
  change = (record: LogRecord): LogRecord | undefined => record,
) {
  const read = station.log!.read.bind(station.log);
  const seen = { records: 0, open: 0 };
  vi.spyOn(station.log!, "read").mockImplementation(async (group, fromIndex, visit) => {
    const records: LogRecord[] = [];
    seen.open++;
    await read(group, fromIndex, (record) => {
      records.push({ ...record, payload: Buffer.from(record.payload) });
    });
    for (const record of records.flatMap((each) => change(each) ?? [])) {
      await sleep(cluster.clock, 1_000);
      seen.records++;
      if (visit(record) === "enough") break;
    }
    seen.open--;
  });
  return seen;
}

test("a drop waits for a read, which ends at its next record", async () => {
  const absent = await withAbsent();
  const { cluster, station, counters } = absent;
  const seen = slowReads(absent);
  await cluster.restart(cluster.station(3));
  await cluster.until(() => seen.records === 1);
  await cluster.complete(hostOf(station).dropGroup(1));
  expect([seen, counters.readBacksFailed]).toEqual([{ records: 2, open: 0 }, 0]);
});

test("a read ends at its next record where another leads by now", async () => {
  const absent = await withAbsent();
  const { cluster, leader, counters } = absent;
  const seen = slowReads(absent);
  await cluster.restart(cluster.station(3));
  await cluster.until(() => seen.records === 1);
  leader.transfer(3 - leader.node);
  await cluster.clock.advance(10_000);
  expect([seen, counters.readBacksFailed]).toEqual([{ records: 2, open: 0 }, 0]);
});

test("a log that is cut during a read is not taken for damaged", async () => {
  const absent = await withAbsent();
  const { cluster, leader, counters } = absent;
  const seen = slowReads(absent);
  await cluster.complete(leader.checkpoint());
  await cluster.restart(cluster.station(3));
  await cluster.until(() => seen.records === 1);
  leader.giveWay(Number.POSITIVE_INFINITY);
  await cluster.until(() => seen.open === 0 && cluster.texts(3).length === texts.length);
  expect(counters.readBacksFailed).toBe(0);
});

test.each(["missing", "of another term"])("a record that is %s ends what is sent", async (how) => {
  const absent = await withAbsent();
  slowReads(absent, (record) => {
    if (record.index !== 5) return record;
    return how === "missing" ? undefined : { ...record, term: 0 };
  });
  await absent.comeBack();
  expect(absent.counters).toMatchObject({ snapshotsTaken: 1, readBacksFailed: 1 });
});

test("no more is read for a follower that has not answered for a share", async () => {
  const { cluster, counters } = await withAbsent();
  await cluster.restart(cluster.station(3));
  await cluster.until(() => counters.entriesReadBack > 0);
  cluster.station(3).disk.inject({ on: "fdatasync", delayMs: 2_000, times: 1 });
  await cluster.clock.advance(1_000);
  expect(counters.entriesReadBack).toBeLessThanOrEqual(12);
});

test("what was read leaves without waiting for a tick", async () => {
  const { cluster, counters } = await withAbsent();
  await cluster.restart(cluster.station(3));
  await cluster.until(() => counters.entriesReadBack > 0);
  await cluster.clock.advance(600);
  expect(cluster.texts(3).length).toBe(texts.length);
});

test("a start abridges commands only, holds no more of them, and sends them whole", async () => {
  const { cluster, leader, station, comeBack } = await withAbsent();
  await cluster.complete(leader.changeMembership({ op: "learner", node: 4 }));
  for (const node of [1, 2]) cluster.stop(cluster.station(node), "kill");
  Object.assign(ListMachine.prototype, { neededBytes: () => 1 });
  await cluster.restart(station).finally(() => {
    Reflect.deleteProperty(ListMachine.prototype, "neededBytes");
  });
  const apply = vi.spyOn(station.machines.get(1)!, "apply");
  // Nothing is committed, and so unloaded, before node 3 has it.
  await comeBack();
  const held = apply.mock.calls.flat(2).map(({ data }) => data.buffer.byteLength);
  expect(held).toEqual(texts.map(() => 1));
});
