import { describe, expect, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import {
  AuthChain,
  type AuthMethod,
  parseGrants,
  parseRuleFile,
  type RightsSource,
  RuleAccess,
} from "../../../src/broker/index.ts";
import { sessionSettingsDefault } from "../../../src/session/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import type { RawMqtt } from "../../support/raw-mqtt.ts";

const ttlMs = 60_000;
const graceMs = 30_000;
const timeoutMs = 5000;
const { restartGraceMs, timerJobsMax } = sessionSettingsDefault;
const durable = { properties: { sessionExpiryS: 3600 } };
const allow = (rights: object) => ({ result: "allow", rights });
const everything = allow({ publish: ["#"], subscribe: ["#"] });
const deny = { result: "deny" };
const willOf = (topic: string, willDelayS = 0) =>
  ({
    ...durable,
    will: {
      topic,
      payload: Buffer.from("gone"),
      qos: 0,
      retain: false,
      properties: { willDelayS },
    },
  }) as const;

/** The user is the user name; its login claims every right, which no source here lets count. */
const trusting: AuthMethod = {
  name: "trusting",
  authenticate: ({ userName: user }) => {
    const grants = parseGrants(everything.rights);
    return { kind: "allow", identity: { user, method: "trusting", grants } };
  },
};

/** Answers what holds when it is asked, by client id; who is not named may do everything. */
class Service {
  readonly answers = new Map<string, object>();
  readonly questions: Array<{ clientId: string; user?: string }> = [];
  state: "up" | "down" | "silent" = "up";
  delayMs = 1;
  underWay = 0;
  underWayMax = 0;

  async ask(world: BrokerWorld, body: string) {
    const question = JSON.parse(body);
    this.questions.push(question);
    const { state } = this;
    const text = JSON.stringify(this.answers.get(question.clientId) ?? everything);
    this.underWayMax = Math.max(this.underWayMax, ++this.underWay);
    await sleep(world.clock, state === "silent" ? timeoutMs : this.delayMs);
    this.underWay--;
    if (state === "silent") throw new DOMException("hunter2", "TimeoutError");
    return state === "up" ? { status: 200, text } : { status: 500, text: "hunter2" };
  }
}

async function served(limits: Partial<RightsSource["settings"]> = {}) {
  const service = new Service();
  const access = new RuleAccess({ hasLoginRights: false });
  const world: BrokerWorld = await BrokerWorld.start({
    access,
    auth: new AuthChain([trusting]),
    rightsSource: {
      ask: (body) => service.ask(world, body),
      settings: { ttlMs, graceMs, requestsMax: 100, refreshesMax: 2, ...limits },
    },
  });
  const reload = (): Promise<void> => {
    world.broker.rights.service?.refreshAll();
    return world.advance();
  };
  const watch = async (): Promise<RawMqtt> => {
    const watcher = (await world.connect("watcher")).subscribe("#", { qos: 0 });
    await world.advance();
    watcher.take();
    return watcher;
  };
  return { world, service, access, reload, watch };
}

async function crowd(world: BrokerWorld, count: number): Promise<RawMqtt[]> {
  const clients: RawMqtt[] = [];
  for (let n = 0; n < count; n++) clients.push(await world.connect(`c${n}`));
  return clients;
}

describe("at a login", () => {
  test("it is asked once, without credentials, and its rules hold beside the others", async () => {
    const { world, service, access } = await served();
    access.setRules("rule_file", parseRuleFile("everyone\ntopic write file\ntopic deny up/c/no\n"));
    service.answers.set("c", allow({ publish: ["up/%c/#"], subscribe: ["down/%u"] }));
    const c = await world.connect("c", { userName: "u", password: Buffer.from("hunter2") });
    c.subscribe("down/u", {}, 1).subscribe("$share/g/down/u", {}, 2);
    c.subscribe("down/v", {}, 3).subscribe("$share/g/#", {}, 4);
    await world.advance();
    for (const [at, topic] of ["up/c/1", "file", "up/d/1", "up/c/no"].entries()) {
      c.publish(topic, "x", { id: at + 1 });
    }
    await world.advance(200);
    expect(c.take()).toEqual([
      ...["suback #1 0x01", "suback #2 0x01", "suback #3 0x87", "suback #4 0x87"],
      ...["puback #1 0x10", "puback #2 0x10", "puback #3 0x87", "puback #4 0x87"],
    ]);
    expect(service.questions).toEqual([{ clientId: "c", user: "u" }]);
    expect(JSON.stringify(world.broker.clients.get("c"))).not.toContain("filter");
  });

  test.each([
    ["up", deny, "0x87", "denied"],
    ["up", allow({ publish: ["other"] }), "0x87", undefined],
    ["up", { result: "ignore" }, "0x88", "gave no answer"],
    ["up", allow({ publish: ["hunter2/#/x"] }), "0x88", "gave no answer"],
    ["down", everything, "0x88", "said 500"],
    ["silent", everything, "0x88", "gave no answer in time"],
  ] as const)("%s with %j: %s, and who has the id stays", async (state, answer, code, why) => {
    const { world, service } = await served();
    const first = await world.connect("c");
    service.state = state;
    service.answers.set("c", answer);
    const second = await world.connect("c", willOf("will"));
    await world.advance(timeoutMs);
    expect([second.take(), first.isClosed]).toEqual([[`connack ${code}`], false]);
    expect(world.events("broker.login_refused")[0]?.why).toBe(why && `the http source ${why}`);
    expect(JSON.stringify(world.logged)).not.toContain("hunter2");
  });

  test("rules whose placeholders would blow an id up to hundreds of megabytes are no answer", async () => {
    const { world, service } = await served();
    service.answers.set("many", allow({ publish: Array(10_000).fill("%u/%c") }));
    service.answers.set("more", allow({ publish: Array(1000).fill("%c".repeat(21)) }));
    const clients = [await world.connect("many"), await world.connect("more")];
    expect(clients.map((c) => c.take())).toEqual([[], ["connack 0x88"]]);
  });

  test("beyond requestsMax it is refused for now", async () => {
    const { world, service } = await served({ requestsMax: 2 });
    service.delayMs = 1000;
    const clients = await crowd(world, 3);
    await world.advance(1000);
    expect(clients.flatMap((c) => c.take())).toEqual([
      "connack 0x00",
      "connack 0x00",
      "connack 0x88",
    ]);
  });

  test("who has gone, before its answer or behind it, is not asked about again", async () => {
    const { world, service, reload } = await served();
    (await world.connect("behind")).drop();
    service.delayMs = 1000;
    (await world.connect("before")).drop();
    await world.advance(2 * ttlMs);
    await reload();
    expect(service.questions).toHaveLength(2);
  });
});

describe("while a client is connected", () => {
  test("rights go and come after the ttl, and only who is denied is let go", async () => {
    const { world, service, watch } = await served();
    const s = await watch();
    const [p, out] = [await world.connect("p"), await world.connect("out", willOf("a"))];
    service.answers.set("watcher", allow({ subscribe: ["a", "b"] })).set("out", deny);
    service.answers.set("p", allow({ publish: ["a", "c"] }));
    const heard = async (): Promise<string[]> => {
      for (const topic of ["a", "b", "c"]) p.publish(topic, "x", { qos: 0 });
      await world.advance();
      return s.take().map((line) => line.split(" ")[1] as string);
    };
    await world.advance(ttlMs - 1000);
    expect([await heard(), service.questions.length]).toEqual([["a", "b", "c"], 3]);
    await world.advance(1000);
    expect([out.take(), s.take()]).toEqual([["disconnect 0x87"], []]);
    expect(await heard()).toEqual(["a"]);
    service.answers.clear();
    await world.advance(ttlMs);
    expect(await heard()).toEqual(["a", "b", "c"]);
  });

  test("a reload asks at once, refreshesMax at a time, and again who was being asked", async () => {
    const { world, service, reload } = await served();
    const clients = await crowd(world, 6);
    service.delayMs = 500;
    await reload();
    service.answers.set("c0", deny);
    await reload();
    await world.advance(3000);
    expect(clients.filter((c) => c.isClosed)).toEqual([clients[0]]);
    expect(service.underWayMax).toBe(2);
  });

  test("a backlog, retained messages and a shared group go by the rules of the moment", async () => {
    const { world, service, reload } = await served();
    const s = (await world.connect("s", durable)).subscribe("t/#");
    const low = (await world.connect("low")).subscribe("$share/g/t/no");
    const high = (await world.connect("high")).subscribe("$share/g/t/no");
    const p = await world.connect("p");
    s.drop();
    const less = allow({ subscribe: ["#"], deny: ["t/no"] });
    service.answers.set("s", less).set("low", less);
    await reload();
    for (const [at, topic] of ["t/no", "t/no", "t/yes"].entries()) {
      p.publish(topic, "x", { id: at + 1, retain: true });
    }
    await world.advance(200);
    const back = await world.connect("s", durable);
    low.subscribe("t/+", {}, 2);
    await world.advance(200);
    const topics = (c: RawMqtt) =>
      c.lines.flatMap((line) => /^publish (\S+)/.exec(line)?.[1] ?? []);
    expect([back, low, high].map(topics)).toEqual([["t/yes"], ["t/yes"], ["t/no", "t/no"]]);
  });

  test("an outage within the grace changes nothing, and is asked at a pace", async () => {
    const { world, service } = await served();
    const clients = await crowd(world, 6);
    service.state = "down";
    await world.advance(ttlMs + 10_000);
    clients[0]?.publish("t", "x", { id: 1 });
    await world.advance();
    expect(clients[0]?.take()).toEqual(["puback #1 0x10"]);
    const { counters } = world.broker;
    expect(counters.rightsKept).toBeGreaterThan(6);
    expect(counters.rightsKept).toBeLessThanOrEqual(2 * 11);
    expect(world.events("broker.rights_kept")[0]?.why).toBe("the http source said 500");
    service.state = "up";
    await world.advance(graceMs);
    expect([clients.some((c) => c.isClosed), counters.rightsLapsed]).toEqual([false, 0]);
  });

  test("behind the grace all are let go, also who still waits to be asked about", async () => {
    const { world, service } = await served({ refreshesMax: 1 });
    const clients = await crowd(world, 8);
    service.state = "silent";
    await world.advance(ttlMs + graceMs - 1000);
    expect(clients.some((c) => c.isClosed)).toBe(false);
    await world.advance(1000);
    expect(clients.flatMap((c) => c.take())).toEqual(Array(8).fill("disconnect 0x89"));
    expect(world.broker.counters.rightsLapsed).toBe(8);
  });
});

describe("a will", () => {
  test("goes by the last answer, without a question", async () => {
    const { world, service, reload, watch } = await served();
    const watcher = await watch();
    const clients = [await world.connect("a", willOf("a")), await world.connect("b", willOf("b"))];
    service.answers.set("b", allow({}));
    await reload();
    const asked = service.questions.length;
    for (const client of clients) client.drop();
    await world.advance(200);
    expect([watcher.take(), service.questions.length]).toEqual([["publish a gone q0"], asked]);
  });

  test("that is delayed is asked about when its time has come", async () => {
    const { world, service, watch } = await served();
    const watcher = await watch();
    for (const id of ["a", "b"]) (await world.connect(id, willOf(id, 70))).drop();
    service.answers.set("b", allow({}));
    await world.advance(71_000);
    expect(watcher.take()).toEqual(["publish a gone q0"]);
  });

  test("goes by an answer within its grace while the service is down, else waits for it", async () => {
    const { world, service, watch } = await served();
    (await world.connect("a", willOf("a", 70))).drop();
    (await world.connect("b", willOf("b", 100))).drop();
    await world.advance(50_000);
    const watcher = await watch();
    service.state = "down";
    await world.advance(60_000);
    expect(watcher.take()).toEqual(["publish a gone q0"]);
    service.state = "up";
    await world.advance(6000);
    expect(watcher.take()).toEqual(["publish b gone q0"]);
  });

  test("that waits for the service takes no place of a login", async () => {
    const { world, service } = await served({ requestsMax: 1 });
    (await world.connect("a", willOf("a", 100))).drop();
    service.state = "silent";
    await world.advance(101_000);
    expect(service.underWay).toBe(1);
    service.state = "up";
    const c = await world.connect("c");
    expect([c.take(), c.isClosed]).toEqual([[], false]);
  });

  test("in memory that still waits at a stop is told as dropped; a stored one goes out later", async () => {
    const { world, service, watch } = await served();
    await world.connect("stored", willOf("stored"));
    await world.connect("kept", { will: willOf("kept").will });
    const full = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });
    vi.spyOn(world.store, "growthRefusal", "get").mockReturnValue(full);
    await world.connect("memory", { will: willOf("memory").will });
    service.state = "down";
    await world.advance(ttlMs + graceMs + 1000);
    await world.restart();
    const dropped = world.events("session.will_dropped").map(({ clientId }) => clientId);
    expect(dropped).toEqual(["memory"]);
    service.state = "up";
    const watcher = await watch();
    await world.advance(restartGraceMs);
    expect(watcher.take().sort()).toEqual(["publish kept gone q0", "publish stored gone q0"]);
  });

  test("that is delayed waits for a silent service side by side with others", async () => {
    const { world, service } = await served();
    for (const id of "abcdefgh") (await world.connect(id, willOf(id, 100))).drop();
    service.state = "silent";
    await world.advance(101_000 + timeoutMs);
    const asked = service.questions.slice(8).map(({ clientId }) => clientId);
    expect(new Set(asked).size).toBe(8);
  });

  test("that an earlier run has left waits for a silent service side by side with others", async () => {
    const { world, service } = await served();
    for (const id of "abcd") await world.connect(id, willOf(id));
    service.state = "down";
    await world.advance(ttlMs + graceMs + 1000);
    await world.restart();
    service.state = "silent";
    await world.advance(restartGraceMs + 1000);
    expect(service.underWay).toBe(4);
  });

  test("that an earlier run has left is not asked about behind a stop", async () => {
    const { world, service } = await served();
    for (let n = 0; n < timerJobsMax + 4; n++) await world.connect(`c${n}`, willOf(`c${n}`));
    service.state = "down";
    await world.advance(ttlMs + graceMs + 1000);
    await world.restart();
    service.state = "silent";
    await world.advance(restartGraceMs + 1000);
    const asked = service.questions.length;
    await world.clock.complete(world.broker.close());
    await world.advance(4 * timeoutMs);
    expect(service.questions).toHaveLength(asked);
  });
});
