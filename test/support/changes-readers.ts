// Subscriptions that begin and end in a history of changes, plain ones and shared groups, and those
// who publish for them.
//
// Checked: what is published behind a SUBACK and acked comes, in whichever database; at QoS 2 once;
// a new durable filter and a group that is made anew get nothing acked before their SUBSCRIBE.

import { groupKeys } from "../../src/session/keys.ts";
import { type ChangesWorld, Visitor } from "./changes-world.ts";
import { subscribePacket } from "./sim-client.ts";

type Sent = {
  readonly text: string;
  readonly topic: string;
  readonly sentMs: number;
  isElsewhere: boolean;
  times: number;
  ackedMs: number;
};

/** Those among whom a message comes once: a session, or all members that a group ever has. */
type Audience = {
  readonly filter: string;
  readonly seen: Set<string>;
  /** Who has got it at QoS 2. */
  readonly takers: Map<string, string>;
  /** What was acked before this is not for them. */
  beganMs: number;
  /** Until then a former member may have taken messages with it. */
  leftMs: number;
  /** Its members are there together, and at QoS 1: what one leaves of a stored group goes back. */
  isCrowd?: true;
};

export const topicCount = 3;

const createAudience = (filter: string): Audience => {
  return { filter, seen: new Set(), takers: new Map(), beganMs: 0, leftMs: 0 };
};

export class Readers {
  readonly #world: ChangesWorld;
  readonly #sent = new Map<string, Sent>();

  constructor(world: ChangesWorld) {
    this.#world = world;
  }

  async publish(clientId: string): Promise<void> {
    const world = this.#world;
    const writer = new Visitor(world, clientId);
    const { random } = writer;
    for (let number = 1; !world.isOver; number++) {
      await writer.enter();
      const [text, topic] = [`${clientId} ${number}`, `t/${random.below(topicCount)}`];
      const isElsewhere = writer.isRouted(topic);
      const ackedMs = Number.POSITIVE_INFINITY;
      const sent = { text, topic, sentMs: world.nowMs, isElsewhere, times: 0, ackedMs };
      this.#sent.set(text, sent);
      await writer.publish({ topic, text, qos: random.pick([1, 2] as const), retain: false }, sent);
      if (random.chance(0.1)) writer.leave();
      await world.pause(random, 600);
    }
  }

  /** One subscription after the other, each of a session of its own. */
  async read(name: string, filter: string): Promise<void> {
    for (let turn = 1; !this.#world.isOver; turn++) {
      const reader = new Visitor(this.#world, `${name}.${turn}`);
      const audience = createAudience(filter);
      reader.expiryS = reader.random.pick([0, 3_600, 3_600, 3_600]);
      await this.#stay(reader, audience, reader.expiryS > 0);
      await this.#end(reader, audience);
    }
  }

  /** One member after the other: the next comes behind the end of the group, or during it. */
  async share(name: string, filter: string): Promise<void> {
    const world = this.#world;
    const audience = createAudience(`$share/${name}/${filter}`);
    let isNew = true;
    let ending: Promise<void> | undefined;
    for (let turn = 1; !world.isOver; turn++) {
      const member = new Visitor(world, `${name}.${turn}`);
      const { random } = member;
      member.expiryS = random.pick([0, 3_600, 3_600]);
      await this.#stay(member, audience, isNew && member.expiryS > 0);
      await ending;
      audience.leftMs = Number.POSITIVE_INFINITY;
      ending = this.#end(member, audience).then(() => {
        audience.leftMs = world.nowMs;
      });
      world.begin(ending);
      isNew = random.chance(0.5);
      if (isNew || random.chance(0.7)) await ending;
      if (isNew) await this.#ended(member, audience.filter);
      world.coverage[isNew ? "groupsEnded" : "groupsRaced"]++;
      await world.pause(random, 1_000);
    }
  }

  /** Members that come and go beside each other: the group becomes durable and ends under them. */
  async crowd(name: string, filter: string): Promise<void> {
    const world = this.#world;
    const audience: Audience = { ...createAudience(`$share/${name}/${filter}`), isCrowd: true };
    const come = async (kind: string, expiryS: number): Promise<void> => {
      for (let turn = 1; !world.isOver; turn++) {
        const member = new Visitor(world, `${name}.${kind}${turn}`);
        member.expiryS = expiryS;
        await world.pause(member.random, 4_000);
        await this.#stay(member, audience, false);
        await this.#end(member, audience);
      }
    };
    await Promise.all([come("d", 3_600), come("m", 0)]);
  }

  /** Subscribes, and wanders until it has what it is owed. */
  async #stay(reader: Visitor, audience: Audience, isNew: boolean): Promise<void> {
    const world = this.#world;
    const { random } = reader;
    const { filter, seen } = audience;
    const isDurable = reader.expiryS > 0;
    const qos = audience.isCrowd ? 1 : random.pick([1, 2] as const);
    await reader.enter();
    await reader.linger("log");
    const askedMs = world.nowMs;
    if (isNew) audience.beganMs = askedMs;
    this.#listen(reader, audience);
    const packet = () => {
      world.note(`${reader.name} subscribes ${filter} at QoS ${qos}`);
      return subscribePacket(filter, qos);
    };
    const { reasonCodes } = await reader.insist(packet, "suback");
    world.note(`${reader.name} has SUBACK ${reasonCodes}`);
    if (reasonCodes[0] !== qos) return;
    const grantedMs = world.nowMs;
    for (let moves = random.below(3); moves > 0 && isDurable; moves--) {
      await world.pause(random, 1_500);
      reader.leave();
      await world.pause(random, 1_500);
      await reader.enter();
    }
    await world.sleep(random.between(200, 2_000));
    const owed = [...this.#sent.values()].filter(
      ({ topic, sentMs, ackedMs, times }) =>
        (filter.endsWith("#") || filter.endsWith(topic)) &&
        sentMs > Math.max(grantedMs, audience.leftMs) &&
        Number.isFinite(ackedMs) &&
        // The repeat of a message may be acked and not fanned out (decision 093).
        (isDurable || times === 1),
    );
    const lacking = (): string | undefined => {
      // Its SUBACK waits for a dealer for 2 s only (decision 096).
      const mayMiss = !reader.isIn || world.brokenMs > askedMs || grantedMs - askedMs >= 2_000;
      const lost = isDurable || !mayMiss ? owed.find(({ text }) => !seen.has(text)) : undefined;
      return lost && `${reader.name} lacks "${lost.text}" of ${filter}`;
    };
    await world.expect(lacking, async () => isDurable && reader.enter());
    const got = owed.filter(({ text }) => seen.has(text));
    world.coverage.owed += got.length;
    world.coverage.owedElsewhere += got.filter(({ isElsewhere }) => isElsewhere).length;
  }

  #listen(reader: Visitor, audience: Audience): void {
    const world = this.#world;
    const { beganMs, seen, takers } = audience;
    reader.onMessage = ({ payload, qos }) => {
      const text = payload.toString();
      const { ackedMs, times } = this.#sent.get(text) as Sent;
      // Of one that was sent again the first copy may be stored behind the ack of the second.
      if (ackedMs < beganMs && times === 1) {
        world.fail(`${reader.name} gets "${text}", acked before ${audience.filter} began`);
      }
      seen.add(text);
      if (qos !== 2) return;
      if (takers.has(text)) world.fail(`${reader.name}: "${text}" went to ${takers.get(text)} too`);
      takers.set(text, reader.name);
    };
  }

  /** In one of three ways; every second durable one has a backlog then. */
  async #end(reader: Visitor, { filter }: Audience): Promise<void> {
    const world = this.#world;
    const { random } = reader;
    const how = random.pick(["unsubscribes", "expires", "is discarded"] as const);
    if (reader.expiryS > 0 && random.chance(0.5)) {
      reader.leave();
      await world.sleep(random.between(100, 1_500));
    }
    world.note(`${reader.name} ${how}`);
    const shard = random.pick(world.cluster.machines).parts?.store.state(filter).number;
    const mayEndGroup = reader.expiryS > 0 && filter.startsWith("$share/");
    if (mayEndGroup && shard !== undefined && random.chance(0.4)) world.aim(shard, random);
    if (how === "unsubscribes") {
      const filters = [filter];
      const packet = { type: "unsubscribe", packetId: 2, filters, properties: {} } as const;
      while ((await reader.insist(() => packet, "unsuback")).reasonCodes[0]! >= 0x80);
    } else if (reader.expiryS > 0) {
      reader.leave();
      reader.expiryS = how === "expires" ? 1 : 0;
      // A try that was given up may have begun its last second.
      reader.connections = 0;
      await reader.enter();
    }
    reader.leave();
    world.note(`${reader.name} has left`);
    // Until its node has heard of that.
    await world.sleep(5);
  }

  /** Resolves when some node has seen, behind a barrier, that the group has no rows. */
  async #ended({ random }: Visitor, name: string): Promise<void> {
    const world = this.#world;
    let isGone = false;
    const look = async (): Promise<void> => {
      const shard = random.pick(world.cluster.machines).parts?.store.state(name);
      await shard?.barrier();
      if (shard && (await shard.get(groupKeys(name).claim)) === undefined) isGone = true;
    };
    await world.expect(
      () => (isGone ? undefined : `${name} does not end`),
      // Its node may die, or have no majority: the next look is at another.
      () => Promise.race([look().catch(() => undefined), world.sleep(200)]),
    );
    world.note(`${name} has ended`);
  }
}
