// Retained messages in a history of changes: a keeper sets and clears its topics, and visitors ask
// for them at any node.
//
// Checked: a SUBSCRIBE behind an ack gets that value or a newer one, never an older or a cleared
// one, and nothing older has the last word; in the end all nodes hold what was acked last.

import type { SessionRegistry } from "../../src/session/index.ts";
import { type ChangesWorld, Visitor } from "./changes-world.ts";
import { subscribePacket } from "./sim-client.ts";

/** Its text is its topic and its place among those of the topic, or empty. */
type Put = { readonly text: string; times: number; ackedMs: number };

export class RetainedTopics {
  readonly #world: ChangesWorld;
  readonly #puts = new Map<string, Put[]>();

  constructor(world: ChangesWorld) {
    this.#world = world;
  }

  async keep(clientId: string): Promise<void> {
    const world = this.#world;
    const keeper = new Visitor(world, clientId);
    const { random } = keeper;
    while (!world.isOver) {
      const topic = `r/${clientId}/${random.below(2)}`;
      const puts = this.#puts.getOrInsert(topic, []);
      const text = random.chance(0.25) ? "" : `${topic} ${puts.length}`;
      const put = { text, times: 0, ackedMs: Number.POSITIVE_INFINITY };
      puts.push(put);
      await keeper.publish({ topic, text, qos: random.pick([1, 2] as const), retain: true }, put);
      if (text === "" && put.ackedMs <= world.nowMs) world.coverage.cleared++;
      if (random.chance(0.2)) keeper.leave();
      await world.pause(random, 2_500);
    }
  }

  async visit(name: string): Promise<void> {
    const world = this.#world;
    for (let turn = 1; !world.isOver; turn++) {
      const visitor = new Visitor(world, `${name}.${turn}`);
      visitor.expiryS = visitor.random.pick([0, 3_600]);
      await this.#ask(visitor);
      // Else its filter would have all later ones stored.
      visitor.say({ type: "disconnect", reasonCode: 0, properties: { sessionExpiryS: 0 } });
      await world.sleep(1);
      visitor.leave();
      await world.pause(visitor.random, 1_000);
    }
  }

  async #ask(visitor: Visitor): Promise<void> {
    const world = this.#world;
    const { random } = visitor;
    const qos = random.pick([0, 1, 1, 2] as const);
    const isOwed = visitor.expiryS > 0 && qos > 0;
    await visitor.enter();
    await visitor.linger("state");
    const askedMs = world.nowMs;
    const floors = new Map(this.#puts.keys().map((topic) => [topic, this.#lastAcked(topic)]));
    /** By topic: the place of what came last; of a removal, which names none, the latest. */
    const words = new Map<string, number>();
    visitor.onMessage = ({ topic, payload, retain }) => {
      const text = payload.toString();
      const place = this.#puts.get(topic)?.findLastIndex((put) => put.text === text) ?? -1;
      words.set(topic, place);
      if (!retain) return;
      world.coverage.retained++;
      const floor = floors.get(topic) ?? -1;
      if (text !== "" && place >= floor) return;
      world.fail(`${visitor.name} gets the retained "${text}" behind the ack of ${topic} ${floor}`);
    };
    world.note(`${visitor.name} subscribes r/# at QoS ${qos}`);
    const suback = await visitor.ask(subscribePacket("r/#", qos), "suback");
    world.note(`${visitor.name} has SUBACK ${suback?.reasonCodes}`);
    if (suback?.reasonCodes[0] !== qos) return;
    if (isOwed && random.chance(0.4)) visitor.leave();
    const lacking = (): string | undefined => {
      if (!isOwed && (!visitor.isIn || world.brokenMs > askedMs)) return undefined;
      for (const [topic, floor] of floors) {
        const since = this.#puts.get(topic)?.slice(Math.max(floor, 0)) ?? [];
        const word = words.get(topic);
        // What is cleared need not come; nor what is left out for one that fails (decision 024).
        const mayLack = since.some(({ text, times }, at) => text === "" || (at > 0 && times > 1));
        if (floor < 0 || (word === undefined ? mayLack : word >= floor)) continue;
        return `${visitor.name} has ${topic} ${word}, and not ${floor} or a later one`;
      }
      return undefined;
    };
    const stay = async (): Promise<void> => (isOwed ? visitor.enter() : undefined);
    // Soon: the next put would hide what is missing.
    await world.expect(lacking, stay);
    await world.pause(random, 1_000);
    await world.expect(lacking, stay);
  }

  #lastAcked(topic: string): number {
    return this.#puts.get(topic)?.findLastIndex(({ ackedMs }) => Number.isFinite(ackedMs)) ?? -1;
  }

  /** REQUIRES: all is at rest. */
  async check(): Promise<void> {
    for (const { name, parts } of this.#world.cluster.machines) {
      const { retained } = parts!.broker!.sessions as SessionRegistry;
      for (const [topic, puts] of this.#puts) {
        const floor = this.#lastAcked(topic);
        const frame = (await retained.get(topic))?.frame.toString() ?? "";
        // Its payload, which ends it, begins with the topic.
        const text = frame.slice(Math.max(0, frame.lastIndexOf(topic)));
        if (floor < 0 || puts.slice(floor).some((put) => put.text === text)) continue;
        throw new Error(`${name} retains "${text}" behind the ack of ${topic} ${floor}`);
      }
    }
  }
}
