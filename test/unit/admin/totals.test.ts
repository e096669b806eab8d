// Totals of lists that have to be walked: the mechanism on paper, and history, a backlog and retained
// messages of a broker over the API.

import { connect } from "node:net";
import { beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { createAdminClient } from "../../../src/admin/client.ts";
import { totalMax } from "../../../src/admin/contract/values.ts";
import { messageHandlers } from "../../../src/admin/handlers/messages.ts";
import { sessionHandlers } from "../../../src/admin/handlers/sessions.ts";
import { openAdmin } from "../../../src/admin/server.ts";
import { type Asking, countMsMax, Totals } from "../../../src/admin/totals.ts";
import {
  SeededRandom,
  SimClock,
  SimDisk,
  silentLogger,
  sleep,
  systemClock,
} from "../../../src/base/index.ts";
import { countStepTtvsMax, countTtvs } from "../../../src/store/count.ts";
import { adminSettings, adminWorld, paperNode, paperTtv } from "../../support/admin-world.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing } from "../../support/raw-mqtt.ts";

/** A list whose count meets `perStep` items in each of so many steps. */
function onPaper(steps: number, perStep: number) {
  const clock = new SimClock();
  const seen = { stepsAtMs: [] as number[], positions: [] as unknown[], isClosed: false };
  const list = {
    page: async (after: string | undefined) => {
      seen.positions.push(after);
      return { items: ["item"], next: "a.b" };
    },
    count: function* () {
      try {
        for (let step = 0; step < steps; step++) {
          seen.stepsAtMs.push(clock.elapsedMs());
          yield perStep;
        }
      } finally {
        seen.isClosed = true;
      }
    },
  };
  const ask = (query: Asking["query"] = {}) =>
    clock.complete(
      new Totals(clock).page(list, { query, caller: { keyId: "k" }, isAbandoned: () => false }),
    );
  return { ask, seen };
}

test("the first page counts with a pause before each step, and later pages count nothing", async () => {
  const { ask, seen } = onPaper(5, 1000);
  const first = await ask();
  expect(first).toMatchObject({ total: 5000, totalIs: "exact" });
  expect(await ask({ after: first.next, count: "exact" })).toEqual(first);
  expect(seen).toMatchObject({ stepsAtMs: [1, 2, 3, 4, 5], positions: [undefined, "a.b"] });
});

test("a total is exact up to its bound and more than that beyond, unless all are asked for", async () => {
  expect(await onPaper(10, totalMax / 10).ask()).toMatchObject({ totalIs: "exact" });
  const { ask, seen } = onPaper(30, totalMax / 10);
  expect(await ask()).toMatchObject({ total: totalMax, totalIs: "moreThan" });
  expect([seen.stepsAtMs.length, seen.isClosed]).toEqual([11, true]);
  expect(await ask({ count: "exact" })).toMatchObject({ total: 3 * totalMax, totalIs: "exact" });
});

test("a count that meets little ends at its bound of time, and says that there may be more", async () => {
  const { ask } = onPaper(countMsMax + 500, 1);
  expect(await ask()).toMatchObject({ total: countMsMax, totalIs: "atLeast" });
  expect(await ask({ count: "exact" })).toMatchObject({ total: countMsMax + 500 });
});

test("nothing is counted for who wants no total, and a cursor from elsewhere is refused", async () => {
  const { ask, seen } = onPaper(5, 1);
  const first = await ask({ count: "none" });
  expect(await ask({ after: first.next })).toEqual({ items: ["item"], next: first.next });
  expect(seen.stepsAtMs).toEqual([]);
  await expect(ask({ after: "a.b" })).rejects.toMatchObject({ code: "ADMIN_INPUT_INVALID" });
});

test("an exact count has no time limit, and ends when its caller goes away", async () => {
  const { node, app, clock, adminKey: key } = await adminWorld();
  const socket = { destroyed: false };
  let reads = 0;
  node.parts.retained.page = async () => {
    socket.destroyed = ++reads >= 20;
    return { messages: [paperTtv("x", "m")], next: reads < 100 ? "more" : undefined };
  };
  const admin = createAdminClient({
    ...{ url: "http://127.0.0.1:18083", key },
    fetch: (url, { headers, signal }) => {
      expect(signal).toBeUndefined();
      const init = { headers: { ...headers, host: "127.0.0.1:18083" } };
      return clock.complete(app.fetch(new Request(url, init), { remote: "127.0.0.1", socket }));
    },
  });
  await admin.listRetained({ query: { limit: 1, count: "exact" } });
  expect(reads).toBe(20);
});

/** An API whose retained messages are counted in a hundred steps; `onStep` hears of each. */
async function counting(onStep: (steps: number) => void = () => undefined) {
  const world = await adminWorld({ requestsMax: 64 });
  const stepsAtMs: number[] = [];
  world.node.parts.retained.page = async (_filter, after, countMax) => {
    if (countMax > 1) onStep(stepsAtMs.push(world.clock.elapsedMs()));
    const next = Number(after ?? 0) + 1;
    return { messages: [paperTtv("x", "m")], next: next < 100 ? `${next}` : undefined };
  };
  const statusesOf = (calls: ReadonlyArray<readonly [key: string, count: string]>) => {
    const statuses = calls.map(async ([key, count]) => {
      const headers = { authorization: `Bearer ${key}`, host: "127.0.0.1" };
      const url = `http://127.0.0.1/api/v1/retained?limit=1&count=${count}`;
      return (await world.app.fetch(new Request(url, { headers }), { remote: "::1" })).status;
    });
    return world.clock.complete(Promise.all(statuses));
  };
  return { ...world, stepsAtMs, statusesOf };
}

test("many counts at once take turns: together they go at the pace of one", async () => {
  const { viewerKey, stepsAtMs, statusesOf } = await counting();
  await statusesOf(Array(8).fill([viewerKey, "bounded"]));
  expect([stepsAtMs.length, new Set(stepsAtMs).size]).toEqual([800, 800]);
});

test("exact counts, which may last for hours, take few places, and one key not all of them", async () => {
  const { viewerKey, adminKey, statusesOf } = await counting();
  const calls = [...Array(5).fill([viewerKey, "exact"]), [viewerKey, "bounded"]];
  const statuses = [200, 200, 200, 200, 429, 200, 200];
  expect(await statusesOf([...calls, [adminKey, "exact"]])).toEqual(statuses);
  expect(await statusesOf([[viewerKey, "exact"]])).toEqual([200]);
});

test("a stop of the node ends a count, and what was read until then is no answer", async () => {
  const { node, viewerKey, stepsAtMs, statusesOf } = await counting((steps) => {
    if (steps === 20) node.state.node = "draining";
  });
  expect(await statusesOf([[viewerKey, "exact"]])).toEqual([503]);
  expect(stepsAtMs.length).toBe(20);
});

test("exact counts end with their connection, also those that were sent behind another", async () => {
  const { host, parts } = paperNode();
  const [clock, random] = [systemClock, new SeededRandom(1)];
  const disk = new SimDisk({ clock, random });
  const components = { disk, clock, random, logger: silentLogger, version: "1", helpOf: String };
  const server = await openAdmin({ ...adminSettings, port: 0 }, "data", host, components);
  onTestFinished(() => server.close());
  const counted = new Set<string>();
  parts.retained.page = async (filter, after) => {
    if (filter === "last") return { messages: [paperTtv("x", "m")], next: after ? undefined : "b" };
    if (after !== undefined) counted.add(filter);
    return { messages: [paperTtv("x", "m")], next: "more" };
  };
  const authorization = `Bearer ${await server.createFirstKey()}`;
  const path = "/api/v1/retained?limit=1&count=exact&filter=";
  const socket = connect(server.port, "127.0.0.1");
  for (const filter of "abcd") {
    socket.write(`GET ${path}${filter} HTTP/1.1\r\nhost: 127.0.0.1\r\n`);
    socket.write(`authorization: ${authorization}\r\n\r\n`);
  }
  await expect.poll(() => counted.size, { timeout: 10_000 }).toBe(4);
  socket.destroy();
  const url = `http://127.0.0.1:${server.port}${path}last`;
  const statusOf = async () => (await fetch(url, { headers: { authorization } })).status;
  const countedBesideAnother = async () => {
    counted.clear();
    return [await statusOf(), counted.size];
  };
  await expect.poll(countedBesideAnother, { timeout: 4000 }).toEqual([200, 0]);
});

describe("of a broker", () => {
  const each = countStepTtvsMax + 10;
  let world: BrokerWorld;
  let halfUs: number;

  beforeAll(async () => {
    world = await BrokerWorld.start();
    const s = await world.connect("s", { properties: { sessionExpiryS: 36_000 } });
    s.subscribe("a/#", { qos: 1 });
    await world.advance(200);
    s.drop();
    for (const name of ["p", "q", "r"]) {
      halfUs = world.clock.wallUs();
      const p = await world.connect(name);
      for (let id = 1; id <= each; id++) {
        p.say(publishing(`a/${name}/${id}`, "m", { id, retain: name === "p" }));
      }
      await world.advance(500);
    }
  });

  /** With the key of a user who may not read what ends in 7. */
  function ask(name: string, query: object, user?: string) {
    const { clock, store, broker } = world;
    const { inspector: sessions, retained } = broker.sessions;
    const rightsOf = () => (_action: string, topic: string) => !topic.endsWith("7");
    const running = () =>
      ({ store: store.inner, sessions, retained, access: { rightsOf } }) as never;
    const totals = new Totals(clock);
    const handlers: Record<string, (...call: never[]) => unknown> = {
      ...messageHandlers(running, clock, totals, adminSettings.publishLimits),
      ...sessionHandlers(running, { clock, totals, tasks: undefined as never }),
    };
    const call = [{ params: { clientId: "s" }, query }, { user }, () => false] as never[];
    return clock.complete(handlers[name]!(...call) as Promise<{ total: number; totalIs: string }>);
  }

  test("history, a backlog and retained messages say of how many their first page is", async () => {
    for (const [name, query, total] of [
      ["queryHistory", { filter: "a/#" }, 3 * each],
      ["queryHistory", { filter: "a/+/5", limit: 1 }, 3],
      ["queryHistory", { filter: "a/#", fromUs: halfUs }, each],
      ["queryHistory", { filter: "a/#", toUs: halfUs - 1 }, 2 * each],
      ["peekBacklog", {}, 3 * each],
      ["listRetained", {}, each],
    ] as const) {
      const { total: told, totalIs } = await ask(name, query);
      expect([name, query, told, totalIs]).toEqual([name, query, total, "exact"]);
    }
  });

  test("a total tells a user nothing of topics that are not for it", async () => {
    const shown = each - each / 10;
    expect((await ask("queryHistory", { filter: "a/#" }, "u")).total).toBe(3 * shown);
    expect((await ask("listRetained", {}, "u")).total).toBe(shown);
  });

  test("stored messages are counted in bounded steps, and nothing is read between two", async () => {
    const filters = [{ filter: "a/#", start: new Map(), context: undefined }];
    let looked = 0;
    const wanted = { filters, positions: new Map(), isCounted: () => ++looked > 0 };
    const steps: number[] = [];
    for (const found of countTtvs(world.store.inner as never, wanted)) {
      steps.push(found);
      await world.clock.complete(sleep(world.clock, 100));
    }
    expect([Math.max(...steps), looked]).toEqual([countStepTtvsMax, 3 * each]);
  });
});

test("a page of retained messages ends at 8 MiB, and says where to go on", async () => {
  const { node, ask } = await adminWorld();
  const messages = [paperTtv("x", "m".repeat(3_000_000))];
  node.parts.retained.page = async (_filter, after = "") => ({
    messages,
    next: after.length < 20 ? `${after}1` : undefined,
  });
  const { items, next } = JSON.parse((await ask("/api/v1/retained")).text);
  expect([items.length, typeof next]).toEqual([3, "string"]);
});
