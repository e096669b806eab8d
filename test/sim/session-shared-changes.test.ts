// A shared group that becomes durable, stops being so, ends and begins anew under bursts of messages,
// while its members subscribe and unsubscribe without waiting for answers. Much may rightly go with
// members that keep nothing, so only this is judged: nothing comes twice at QoS 2, nobody stands
// still, and the group is durable exactly while it has a durable member.

import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { amount } from "../support/amount.ts";
import { type TestClient, World } from "../support/session-world.ts";

const shared = "$share/g/t/#";
const qosDrawn = [0, 1, 2, 2, 2] as const;

type Member = {
  readonly client: TestClient;
  readonly qos: 0 | 1 | 2;
  readonly options: { readonly expiryS: number; readonly receiveMaximum: number };
};

class Changes {
  readonly faults: string[] = [];
  readonly #world: World;
  readonly #random: SeededRandom;
  readonly #members: readonly Member[];
  /** Payload at QoS 2 -> client and packet id. */
  readonly #holders = new Map<string, string>();
  #underWay: Array<Promise<unknown>> = [];
  #sent = 0;

  constructor(world: World, random: SeededRandom) {
    this.#world = world;
    this.#random = random;
    this.#members = ["a", "b", "c"].map((clientId) => {
      const client = world.client(clientId);
      client.autoAck = true;
      client.onPublish = ({ topic, frame }, { qos, packetId }) => {
        if (topic !== "own" && qos === 2) this.#got(`${frame}`, `${clientId} ${packetId}`);
      };
      const options = { expiryS: random.pick([0, 3600]), receiveMaximum: random.pick([1, 3, 100]) };
      return { client, qos: random.pick(qosDrawn), options };
    });
  }

  async step(): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    const member = random.pick(this.#members);
    const { client, qos, options } = member;
    const dice = random.below(67);
    if (dice < 21) this.#burst();
    else if (dice < 33) await world.advance(random.pick([0, 0.5, 2, 6, 60]));
    else if (dice < 45) {
      await this.#join(member);
      this.#start(client.subscribeLater(dice < 42 ? shared : "own", { qos }));
    } else if (dice < 51) await client.connect({ ...options, clean: dice < 48 });
    else if (dice < 52) {
      this.#underWay = [];
      await (random.below(2) === 0 ? world.crash(random.below(4)) : world.restart());
    } else if (client.session === undefined) return;
    else if (dice < 58) this.#start(client.session.unsubscribe([shared]));
    else if (dice < 61) await client.drop(random.pick([0, undefined]));
    else client.drain(random.pick([0, 2, 1000]));
  }

  async finish(): Promise<void> {
    const world = this.#world;
    await world.clock.complete(Promise.all(this.#underWay));
    for (const member of this.#members) await this.#join(member);
    await world.advance(6000);
    const [group] = world.sessions.sharedGroups.list({}, { countMax: 1 }).groups;
    const lasting = this.#members.filter(({ client: { session } }) =>
      [...session!.subscriptions()].some(
        (s) => session!.durable && s.filter === shared && s.qos > 0,
      ),
    );
    if ((group?.durable ?? false) !== lasting.length > 0)
      this.faults.push("durable by nobody's rule");
    for (const { client, qos } of this.#members) {
      await client.subscribe(shared, { qos });
      await client.subscribe("own");
    }
    await world.advance(6000);
    await world.publish("p", "t/0", "last", { qos: 2 });
    await world.publish("p", "own", "own");
    await world.advance(6000);
    const lines = this.#members.flatMap(({ client }) => client.take());
    const count = (payload: string) => lines.filter((line) => line.endsWith(` ${payload}`)).length;
    if (count("last") !== 1 || count("own") !== 3) this.faults.push("somebody stands still");
  }

  #got(payload: string, holder: string): void {
    const before = this.#holders.get(payload) ?? holder;
    if (before !== holder) this.faults.push(`${payload} came to ${before} and to ${holder}`);
    this.#holders.set(payload, holder);
  }

  #burst(): void {
    for (let left = this.#random.below(6); left >= 0; left--) {
      const topic = this.#random.below(6) === 0 ? "own" : `t/${left}`;
      const qos = this.#random.pick(qosDrawn);
      this.#start(this.#world.publishLater("p", topic, `m${this.#sent++}`, { qos }));
    }
  }

  /** It may fail: its session or the node may end first. */
  #start(work: Promise<unknown>): void {
    this.#underWay.push(work.catch(() => undefined));
  }

  async #join({ client, options }: Member): Promise<void> {
    if (client.connected) return client.drain();
    client.room = Number.POSITIVE_INFINITY;
    await client.connect(options);
  }
}

const first = Number(process.env.FLAGSTONE_SIM_SEED ?? 1);
const seeds = Number(process.env.FLAGSTONE_SIM_SEEDS ?? amount(100, 100, 20_000));

test(`a group that changes under traffic doubles no QoS 2 and never stands still: ${seeds} seeds`, async () => {
  for (let seed = first; seed < first + seeds; seed++) {
    const random = new SeededRandom(seed);
    const sharedStrategy = random.pick(["round_robin", "sticky", "hash_topic"] as const);
    const store = { commitMs: random.pick([1, 5]) };
    const run = new Changes(await World.start({ store, settings: { sharedStrategy } }), random);
    for (let step = 0; step < 50; step++) await run.step();
    await run.finish();
    expect(run.faults, `FLAGSTONE_SIM_SEED=${seed} FLAGSTONE_SIM_SEEDS=1`).toEqual([]);
  }
}, 600_000);
