// A shared group on a cluster that is being struck, over the topics of one writer that are not retained.
// Its members wander as readers do, stay away for seconds, and leave the group and join it again.
//
// Checked: what was acked reaches a member; at QoS 2 it reaches one member, once.

import type { IPublishPacket } from "mqtt-packet";
import type { SeededRandom } from "../../src/base/index.ts";
import { Reader, topicsOf, type Writer } from "./cluster-clients.ts";
import { formatPayload } from "./oracle.ts";
import { sleep } from "./raft-processes.ts";

/** `faithful`: durable, and never unsubscribes, so that the group lasts. */
type Kind = "faithful" | "fickle" | "in memory";

export class Share {
  readonly writer: Writer;
  readonly filter: string;
  readonly members: Sharer[];
  /** By payload: who has got it. */
  readonly takers = new Map<string, string>();
  /** How often a member stayed away or unsubscribed. */
  leavings = 0;

  constructor(writer: Writer, random: SeededRandom, kinds: readonly Kind[]) {
    this.writer = writer;
    this.filter = `$share/g/f/${writer.clientId}/+`;
    this.members = kinds.map((kind, at) => {
      const name = `s${at + 1} of ${writer.clientId}`;
      return new Sharer(this, name, random.split(name), kind);
    });
  }

  missing(): string[] {
    const { clientId, ackedMessages } = this.writer;
    const { plain } = topicsOf(clientId);
    const owed = ackedMessages.filter(({ topic }) => plain.includes(topic));
    return owed.map((each) => formatPayload(each)).filter((text) => !this.takers.has(text));
  }
}

class Sharer extends Reader {
  readonly #share: Share;
  readonly #kind: Kind;

  constructor(share: Share, name: string, random: SeededRandom, kind: Kind) {
    super(share.writer.life, name, random, share.writer.qos, [share.filter]);
    this.#share = share;
    this.#kind = kind;
  }

  protected override get isDurable(): boolean {
    return this.#kind !== "in memory";
  }

  protected override async turn(): Promise<void> {
    const { random } = this;
    if (this.life.isCalm || !this.isSubscribed || !random.chance(0.02)) return super.turn();
    this.#share.leavings++;
    if (this.#kind === "fickle") {
      this.say({ cmd: "unsubscribe", messageId: 2, unsubscriptions: [...this.filters] });
      await sleep(random.between(0, 200));
    }
    this.leave(false);
    await sleep(random.between(500, 3_000));
  }

  protected override welcomed(): void {
    if (this.#kind !== "faithful") this.isSubscribed = false;
    super.welcomed();
  }

  protected override took({ qos }: IPublishPacket, text: string): void {
    const { takers } = this.#share;
    const { faults } = this.life;
    const where = `${this.clientId} at node ${this.at?.node}: ${text}`;
    if (qos !== this.qos) faults.push(`${where} comes at QoS ${qos}`);
    if (qos === 2 && takers.has(text)) faults.push(`${where} went to ${takers.get(text)} too`);
    takers.set(text, this.clientId);
  }
}
