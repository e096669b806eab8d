import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { nodeChecks } from "../../../src/node/admin/checks.ts";
import type { Viewed } from "../../../src/node/admin/view.ts";

const gib = 2 ** 30;

type Look = {
  readonly space?: object | "hangs";
  readonly member?: object;
  readonly log?: object;
  readonly refusal?: Error;
  readonly alarms?: readonly object[];
  readonly rulesAlarms?: readonly object[];
  readonly wallMs?: number;
};

async function checked({
  space,
  member,
  log,
  refusal,
  alarms = [],
  rulesAlarms = [],
  wallMs = Date.UTC(2026, 1, 1),
}: Look) {
  const clock = new SimClock();
  const roomy = { freeBytes: 50 * gib, totalBytes: 100 * gib, type: "ext4", ...Object(space) };
  const view = {
    clock: { ...clock, wallUs: () => wallMs * 1000 },
    dataDir: { path: "data" },
    volume: { read: async () => (space === "hangs" ? undefined : roomy) },
    alarms: () => alarms,
    ready: {
      log: { failure: undefined, full: false, damage: [], sizeBytes: 7, ...log },
      store: { refusal },
      listeners: [{ name: "tcp", port: 1883 }],
      broker: {},
      member,
      rulesAlarms: () => rulesAlarms,
    },
  } as unknown as Viewed;
  const checks = await nodeChecks(view);
  return Object.fromEntries(checks.map(({ name, state, message }) => [name, [state, message]]));
}

test("of a healthy node every check is ok", async () => {
  const states = Object.values(await checked({})).map(([state]) => state);
  expect(states).toEqual(["ok", "ok", "ok", "ok", "ok", "ok"]);
});

test("a log that failed is a failure, a full or damaged one a warning", async () => {
  const failed = await checked({ log: { failure: new Error("EIO at 7") } });
  expect(failed.log).toEqual(["failed", "EIO at 7"]);
  expect((await checked({ log: { full: true } })).log?.[0]).toBe("warning");
  const damaged = await checked({ log: { damage: [{}, {}] } });
  expect(damaged.log).toEqual(["warning", "2 damaged places were set aside at the start"]);
});

test("a member that holds deliveries back for its rules is to get no new clients", async () => {
  const none = (): never[] => [];
  const member = { label: "n1", leaderless: none, outOfDate: none, underReplicated: none };
  expect((await checked({ member })).cluster).toEqual(["ok", "n1"]);
  const rulesAlarms = [{ message: "messages wait" }];
  expect((await checked({ member, rulesAlarms })).cluster).toEqual(["failed", "n1: messages wait"]);
});

test("a volume that does not answer is a failure", async () => {
  const { disk } = await checked({ space: "hangs" });
  expect(disk).toEqual(["failed", "the volume does not answer"]);
});

test("a volume that runs out, or is memory, is a warning", async () => {
  const cases: ReadonlyArray<readonly [object, string]> = [
    [{ freeBytes: gib }, "warning"],
    // A tenth of it, or two gigabytes, is enough.
    [{ freeBytes: gib, totalBytes: 5 * gib }, "ok"],
    [{ freeBytes: 3 * gib }, "ok"],
    [{ type: "tmpfs" }, "warning"],
  ];
  for (const [space, state] of cases) {
    expect((await checked({ space })).disk?.[0], JSON.stringify(space)).toBe(state);
  }
});

test("a store that refuses, a clock that was never set and alarms are warnings that say why", async () => {
  const alarms = Array.from({ length: 7 }, (_, n) => ({
    name: "quota_near",
    subject: `group ${n}`,
  }));
  const found = await checked({ refusal: new Error("quota"), alarms, wallMs: 0 });
  expect(found.store).toEqual(["warning", "quota"]);
  expect(found.clock?.[0]).toBe("warning");
  expect(found.alarms?.[0]).toBe("warning");
  expect(found.alarms?.[1]).toContain("quota_near (group 0), ");
  expect(found.alarms?.[1]).toContain(", 2 more");
});

const member = { label: "n1", leaderless: () => [], outOfDate: () => [] };

test("a member that waits for its first copy of a shard gets no clients", async () => {
  const { cluster } = await checked({ member: { ...member, outOfDate: () => [7] } });
  expect(cluster).toEqual(["failed", expect.stringContaining("no current copy of groups 7")]);
});

test("a cluster that keeps fewer replicas than a database needs is a warning", async () => {
  const { cluster } = await checked({ member: { ...member, underReplicated: () => ["orders"] } });
  expect(cluster).toEqual(["warning", expect.stringContaining("replicationFactor of orders")]);
});
