// A local data directory becomes the first replica of a cluster, in place: cut off at each of its
// file-system steps, on a simulated disk.

import { expect, onTestFinished, test, vi } from "vitest";
import { MemoryKv } from "../../src/kv/memory-store.ts";
import { FirstReplicaRun, type Strike } from "../support/first-replica-run.ts";
import { append, appendRequest } from "../support/store-calls.ts";

const one = process.env.FLAGSTONE_SIM_STEP;
const isLong = process.env.FLAGSTONE_LONG === "1";

/** All of them, or all around the switch and some before it: those of a store that opens least. */
function strikesOf(steps: number, firstOwn: number): Strike[] {
  const strikes: Strike[] = [];
  for (let step = 1; step <= steps; step++) {
    const every = isLong || step > steps - 8 ? 1 : step >= firstOwn ? 10 : 40;
    const isMeant = one === undefined ? step % every === 0 : step === Number(one);
    if (isMeant) strikes.push({ step, how: "power" });
    if (isMeant && (every === 1 || step % 4 === 0)) strikes.push({ step, how: "kill" });
  }
  return strikes;
}

test("a node of a cluster serves all that the local node had, and goes on behind it", async () => {
  const run = new FirstReplicaRun("whole");
  const before = await run.fill();
  expect(await run.heldLocally()).toEqual(before);
  expect(await run.become()).toMatchObject({ isNew: true });
  expect(await run.become()).toMatchObject({ isNew: false });
  await expect(run.become(undefined, "n2")).rejects.toMatchObject({
    code: "CLUSTER_INIT_REFUSED",
    message: expect.stringContaining("it is the member n1 of a cluster"),
  });
  const first = await run.heldByMember();
  expect(first.held).toEqual(before);
  expect(first.voters).toEqual(["1", "1", "1", "1", "1"]);
  expect(first.timeUs).toBeGreaterThan(Math.max(...before.map(([, , appliedUs]) => appliedUs)));
  const second = await run.heldByMember();
  expect(second.held).not.toEqual(before);
  expect(second.timeUs).toBeGreaterThan(first.timeUs);
});

test("a member lets go of what a database that was dropped before has left in the log", async () => {
  const run = new FirstReplicaRun("dropped");
  const { clock, disk } = run.machine;
  const { store } = await run.machine.boot();
  const own = { name: "own", shards: 1, topics: ["own"] };
  const { shards } = await clock.complete(store.operator.createDatabase(own));
  await clock.complete(append(store, appendRequest("own", "v")));
  await clock.complete(store.operator.dropDatabase("own"));
  await clock.advance(1_000);
  run.machine.kill();
  // With its folder there, the local store keeps the records.
  await clock.complete(disk.attach().makeDir(`data/db/own/s000${shards[0]}`));
  await run.become();
  const { log, host } = await run.openMember();
  await clock.advance(5_000);
  expect(log.shards().sort()).toEqual(host.storedGroups().sort());
});

test("no message is copied: less is written than one of them has", async () => {
  const run = new FirstReplicaRun("no copy");
  const { machine } = run;
  let putBytes = 0;
  const { batch } = MemoryKv.prototype;
  const batches = vi.spyOn(MemoryKv.prototype, "batch").mockImplementation(function (
    this: MemoryKv,
  ) {
    const made = batch.call(this);
    const put = made.put.bind(made);
    made.put = (key, value) => {
      putBytes += value.length;
      return put(key, value);
    };
    return made;
  });
  onTestFinished(() => batches.mockRestore());
  const { store } = await machine.boot();
  const [count, frameBytes] = [40, 50_000];
  for (let at = 0; at < count; at++) {
    // Drawn, so that it does not pack.
    const frame = Buffer.alloc(frameBytes).map(() => machine.random.between(0, 255)) as Buffer;
    await machine.clock.complete(append(store, appendRequest(`t/${at}`, "", { frame })));
    if (at === count / 2) await machine.clock.complete(store.rotate());
  }
  await machine.clock.complete(store.checkpoint());
  machine.kill();
  expect(putBytes).toBeGreaterThan(count * frameBytes);

  const writtenBytes = () => putBytes + machine.disk.counters.writtenBytes;
  const before = writtenBytes();
  await run.become();
  await run.heldByMember();
  expect(writtenBytes() - before).toBeLessThan(frameBytes);
});

test("cut off at any step it is the old directory or a member, and a rerun finishes", async () => {
  const whole = new FirstReplicaRun("steps");
  await whole.fill();
  await whole.become();
  const { steps } = whole;
  const firstOwn = whole.stepsBeside;
  const counts = { steps, firstOwn, old: 0, member: 0 };
  for (const strike of strikesOf(steps, firstOwn)) {
    const told = `FLAGSTONE_SIM_STEP=${strike.step} (${strike.how})`;
    const run = new FirstReplicaRun("steps");
    const before = await run.fill();
    expect(await run.become(strike), told).toBeUndefined();
    const isMember = await run.isMember();
    counts[isMember ? "member" : "old"]++;
    if (!isMember) expect(await run.heldLocally(), told).toEqual(before);
    expect(await run.become(), told).toMatchObject({ isNew: !isMember });
    // Finished is durable.
    run.machine.crash();
    expect((await run.heldByMember()).held, told).toEqual(before);
  }
  console.log(`first replica: ${JSON.stringify(counts)}`);
  if (one !== undefined) return;
  expect(counts.old).toBeGreaterThan(0);
  expect(counts.member).toBeGreaterThan(0);
});
