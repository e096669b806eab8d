// What an operator can do about a session whose records are damaged. It may never expire, and what
// waits for it is kept.

import { describe, expect, test } from "vitest";
import { sessionHandlers } from "../../../src/admin/handlers/sessions.ts";
import type { SessionQuery } from "../../../src/session/index.ts";
import { World } from "../../support/session-world.ts";

const garbage = Buffer.from([1, 255, 255]);

/** `other` and `s` have subscribed `t`, and were connected at a crash. */
async function damaged(key: string, value: Buffer | undefined) {
  const world = await World.start();
  for (const clientId of ["other", "s"]) {
    await (await world.client(clientId).connect()).subscribe("t");
  }
  world.store.state("s").write([{ key, value }], [], () => undefined);
  await world.advance(100);
  await world.crash();
  await world.advance(40_000);
  const { inspector } = world.sessions;
  const running = () => ({ sessions: inspector });
  const handlers = sessionHandlers(running as never, {} as never);
  const end = (body: object) => {
    const call = handlers.endSessions as (input: object) => Promise<unknown>;
    return world.clock.complete(call({ body: { dryRun: false, ...body } }));
  };
  return { world, inspector, end };
}

test("a damaged session hides no other from a list, and is logged", async () => {
  const { world, inspector } = await damaged("session/s/claim", garbage);
  world.logged.length = 0;
  const { sessions } = await world.clock.complete(inspector.list({}, { countMax: 10 }));
  expect(sessions.map(({ clientId }) => clientId)).toEqual(["other"]);
  expect(world.logged).toContain("session.record_corrupt");
});

test("a damaged subscription does not fail the list of subscriptions", async () => {
  const { world, inspector } = await damaged("sub/s/t", garbage);
  expect(await world.clock.complete(inspector.subscriptionsOf("s"))).toEqual([]);
});

test.each([
  ["session/s/claim", "damaged", garbage],
  ["session/s/claim", "gone", undefined],
  ["session/s/ids", "damaged", garbage],
  ["sub/s/t", "damaged", garbage],
])("a session whose row %s is %s can be ended", async (key, _how, value) => {
  const { world, end } = await damaged(key, value);
  expect(await end({ clientId: "s" })).toMatchObject({ clientIds: ["s"] });
  expect(world.sessions.counts().durable).toBe(1);
  await expect(end({ clientId: "s" })).rejects.toMatchObject({ code: "ADMIN_THING_NOT_FOUND" });
  await end({ all: true });
  expect(world.store.stateShards.flatMap((shard) => shard.keys())).toEqual([]);
  expect([...world.store.interest.counts.keys()]).toEqual([]);
});

test("a session of a newer version is not taken for damage", async () => {
  const { end } = await damaged("session/s/ids", Buffer.from([99, 0]));
  await expect(end({ clientId: "s" })).rejects.toMatchObject({ code: "SESSION_RECORD_VERSION" });
});

/** `s` has subscribed `t` and left for a minute, which has passed; then the broker has restarted. */
async function pastDeadline(prefix: string, value: Buffer | undefined) {
  const world = await World.start();
  const s = await world.client("s").connect({ expiryS: 60 });
  await s.subscribe("t");
  await s.drop();
  await world.advance(100);
  const shard = world.store.state("s");
  const key = shard.keys().find((each) => each.startsWith(prefix))!;
  shard.write([{ key, value }], [], () => undefined);
  await world.advance(100);
  await world.crash();
  await world.advance(120_000);
  await world.crash();
  world.logged.length = world.warned.length = 0;
  await world.advance(120_000);
  expect(world.warned).toEqual([]);
  return world;
}

function expectNothingLeft(world: World): void {
  expect(world.store.stateShards.flatMap((shard) => shard.keys())).toEqual([]);
  expect([...world.store.interest.counts.keys()]).toEqual([]);
  expect(world.sessions.counts().durable).toBe(0);
}

test.each([
  ["session/s/claim", "damaged", garbage],
  ["session/s/claim", "gone", undefined],
  ["session/s/closed", "damaged", garbage],
])("a session whose row %s is %s can be ended past its deadline", async (key, _how, value) => {
  const world = await pastDeadline(key, value);
  expect(world.sessions.counts().durable).toBe(1);
  const ending = world.sessions.inspector.end({ clientId: "s" }, { countMax: 1, dryRun: false });
  expect(await world.clock.complete(ending)).toMatchObject({ clientIds: ["s"] });
  expectNothingLeft(world);
});

test("a session of which only the row of its deadline is damaged expires", async () => {
  expectNothingLeft(await pastDeadline("due/", garbage));
});

test("so does one that has lost the row of its end", async () => {
  expectNothingLeft(await pastDeadline("session/s/closed", undefined));
});

type Rows = Record<string, Buffer | undefined>;

/** `s` was away, or else connected, when damage met the rows with these prefixes; then a crash. */
async function unlisted(rows: Rows, filters: string[]) {
  const world = await World.start();
  const s = await world.client("s").connect({ expiryS: 60 });
  for (const filter of filters) await s.subscribe(filter);
  if ("due/" in rows) await s.drop();
  await world.advance(100);
  const shard = world.store.state("s");
  for (const [prefix, value] of Object.entries(rows)) {
    const keys = shard.keys().filter((key) => key.startsWith(prefix));
    for (const key of keys) shard.write([{ key, value }], [], () => undefined);
  }
  await world.advance(100);
  await world.crash();
  return world;
}

describe.each([[["t"]], [[]]])("a session with the filters %j", (filters) => {
  describe.each<[string, Rows]>([
    ["due/ is gone", { "due/": undefined }],
    ["due/ is damaged", { "due/": garbage }],
    ["live/ is gone", { "live/": undefined }],
    ["live/ is damaged", { "live/": garbage }],
    ["live/ and claim are gone", { "live/": undefined, "session/s/claim": undefined }],
    ["live/ and claim are damaged", { "live/": garbage, "session/s/claim": garbage }],
  ])("whose %s", (_, rows) => {
    test("is ended by its client id", async () => {
      const world = await unlisted(rows, filters);
      const end = async (query: SessionQuery, dryRun = false) => {
        const ending = world.sessions.inspector.end(query, { countMax: 1, dryRun });
        return (await world.clock.complete(ending)).clientIds;
      };
      expect(await end({ clientId: "s", state: "connected" })).toEqual([]);
      expect(await end({ clientId: "s" }, true)).toEqual(["s"]);
      expect(await end({ clientId: "s" })).toEqual(["s"]);
      expectNothingLeft(world);
      expect(await end({ clientId: "s" })).toEqual([]);
    });

    test("counts once behind a clean start, and not behind its end", async () => {
      const world = await unlisted(rows, filters);
      await world.client("s").connect({ clean: true });
      expect(world.sessions.counts().durable).toBe(1);
      await world.client("s").connect({ clean: true, expiryS: 0 });
      expect(world.sessions.counts().durable).toBe(0);
    });
  });

  test.each(["live/", "due/"])("whose %s alone is damaged is listed, and expires", async (row) => {
    const world = await unlisted({ [row]: garbage }, filters);
    const page = await world.clock.complete(world.sessions.inspector.list({}, { countMax: 9 }));
    expect([page.sessions.length, world.sessions.counts().durable]).toEqual([1, 1]);
    await world.advance(120_000);
    expectNothingLeft(world);
  });
});
