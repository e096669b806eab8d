// An mqemitter over a Flagstone broker: several Aedes processes that use one broker hear each other.
// Messages travel as MQTT publishes under a prefix, through a client of MQTT.js that the program
// brings along and that reconnects by itself.
//
// Order: messages of one emitter arrive everywhere in the order of `emit`, the emitter's own
// listeners included: they hear a message when it has been to the broker and back. `emit` calls back
// when the broker has the message and the emitter's own listeners are done with it; a copy that was
// lost on its way back, with the connection, is not waited for.
//
// Listeners work side by side, as with mqemitter: one may wait for the broker, whose answer comes
// behind the next messages. Nothing is read while more than `pendingMax` messages are with listeners.
// What the broker would end the connection for is refused here: the client would send it for ever.
// Its limits on topics are not announced, and must admit those of Aedes (docs/operating/aedes.md).

import {
  type Cancel,
  type Clock,
  Queue,
  systemClock,
  toError,
  unpooledCopy,
} from "../base/index.ts";
import {
  FilterTrie,
  parseTopicFilter,
  parseTopicName,
  type TopicFilter,
  topicLimitsWidest,
} from "../topic/index.ts";
import { checkOptions, demand } from "./arguments.ts";
import { aedesErrors } from "./errors.ts";
import { decodePacket, encodePacket } from "./records.ts";
import type { AedesPacket } from "./types.ts";

/** What is used of a client of MQTT.js, connected or about to be. */
export interface MqttBusClient {
  readonly connected: boolean;
  /** Of the last CONNACK. */
  readonly serverProperties?:
    | { readonly maximumPacketSize?: number; readonly receiveMaximum?: number }
    | undefined;
  publish(
    topic: string,
    payload: Buffer,
    options: { readonly qos: 1 },
    done: (error?: Error | null) => void,
  ): unknown;
  subscribe(
    filter: string,
    options: { readonly qos: 1 },
    /** `granted` is empty where the client has not asked the broker. */
    done: (error: Error | null, granted?: readonly unknown[]) => void,
  ): unknown;
  unsubscribe(filter: string, done: (error?: Error | null) => void): unknown;
  on(event: "connect" | "close" | "end", listener: () => void): unknown;
  end(force: boolean, done: () => void): unknown;
  handleMessage(packet: BusPacket, done: (error?: Error) => void): void;
}

type BusPacket = { readonly topic: string; readonly payload: string | Buffer };

export type EmitterOptions = {
  /** First levels of the topics on the broker. Default `aedes-bus`. */
  readonly prefix?: string;
  /** Names this emitter; must differ from all others on the broker. */
  readonly id: string;
  /**
   * Messages emitted and not called back; more are refused with AEDES_EMITTER_FULL. Also those that
   * listeners are busy with; more wait at the broker. Default 10,000.
   */
  readonly pendingMax?: number;
};

export type BusMessage = { topic: string; readonly [field: string]: unknown };
export type BusListener = (message: BusMessage, done: () => void) => void;

type Done = (error?: Error) => void;
type Held = {
  /** As it is subscribed at the broker. */
  readonly filter: TopicFilter;
  readonly listeners: Set<BusListener>;
  /** Who waits for the broker's answer. */
  readonly waiting: Done[];
  isGranted: boolean;
};

/** An own message that the broker is to send back. */
type Awaited = {
  /** It has come: its listeners are at work. */
  arrive(): void;
  readonly finish: Done;
};

type Unsent = { readonly topic: string; readonly payload: Buffer; readonly answered: Done };

/** How long the broker's answer to a publish and the message itself may be apart. */
const ownWaitMs = 5000;

/** Of a PUBLISH besides topic and payload: header, lengths, packet id, a topic alias. */
const framingBytesMax = 16;

/** What Flagstone takes unless it says otherwise. */
const packetBytesMaxDefault = 8 * 1024 * 1024;
const receiveMaximumDefault = 1_000;

/** What an envelope has besides the message. `shadowed`: its own fields of these names. */
type Envelope = AedesPacket & {
  origin: string;
  number: number;
  value?: unknown;
  shadowed?: object;
};

export class FlagstoneEmitter {
  closed = false;
  /** Messages that listeners are busy with. */
  current = 0;
  readonly #client: MqttBusClient;
  readonly #prefix: string;
  readonly #id: string;
  readonly #pendingMax: number;
  readonly #held = new Map<string, Held>();
  readonly #trie = new FilterTrie<Held>();
  /** The last unsubscribe of each filter, until it has ended. */
  readonly #leaving = new Map<string, Promise<void>>();
  /** Own messages that are awaited back, by number. */
  readonly #awaited = new Map<number, Awaited>();
  /** What ends each call of `emit` that is not called back. */
  readonly #pending = new Set<Done>();
  readonly #unsent = new Queue<Unsent>();
  readonly #clock: Clock;
  /** Lets the client read on. */
  #resume: (() => void) | undefined;
  /** Of a close that waits until the client has been given all. */
  #endClient: (() => void) | undefined;
  /** As the broker said last: the client forgets it with its connection. */
  #packetBytesMax = packetBytesMaxDefault;
  #unanswered = 0;
  #isSending = false;
  /** The client would send what it is given now ahead of its subscriptions. */
  #isAway: boolean;
  #number = 0;

  constructor(client: MqttBusClient, options: EmitterOptions, clock: Clock = systemClock) {
    const call = "FlagstoneEmitter";
    demand(typeof client?.publish === "function", call, "it wants a client of MQTT.js");
    checkOptions(call, options, { id: "string", prefix: "string", pendingMax: "number" });
    const { prefix = "aedes-bus", id, pendingMax = 10_000 } = options;
    demand(Boolean(id), call, 'the option "id" is missing');
    this.#clock = clock;
    this.#client = client;
    this.#prefix = `${prefix}/`;
    this.#id = id;
    this.#pendingMax = pendingMax;
    client.handleMessage = (packet, done) => this.#receive(packet, done);
    this.#isAway = !client.connected;
    client.on("close", () => {
      this.#isAway = true;
    });
    const goOn = (): void => {
      this.#isAway = false;
      this.#send();
    };
    client.on("connect", goOn);
    // It refuses what waits.
    client.on("end", goOn);
  }

  /** Messages emitted and not called back. */
  get length(): number {
    return this.#pending.size;
  }

  /** @throws never: TOPIC_FILTER_INVALID goes to `done`. */
  on(topic: string, listener: BusListener, done: Done = () => undefined): this {
    const known = this.#held.get(topic);
    if (known !== undefined) {
      known.listeners.add(listener);
      // Its request has failed, and the client takes it for one that it has.
      if (!known.isGranted && known.waiting.length === 0) this.#unsubscribe(known.filter.text);
      if (known.isGranted) this.#later(done);
      else this.#subscribe(known, done);
      return this;
    }
    let filter: TopicFilter;
    try {
      filter = parseTopicFilter(this.#prefix + topic, topicLimitsWidest);
    } catch (error) {
      this.#later(() => done(toError(error)));
      return this;
    }
    const held: Held = { filter, listeners: new Set([listener]), waiting: [], isGranted: false };
    this.#held.set(topic, held);
    this.#trie.add(filter, held);
    this.#subscribe(held, done);
    return this;
  }

  removeListener(topic: string, listener: BusListener, done: Done = () => undefined): this {
    const held = this.#held.get(topic);
    held?.listeners.delete(listener);
    if (held === undefined || held.listeners.size > 0) this.#later(done);
    else this.removeAllListeners(topic, done);
    return this;
  }

  removeAllListeners(topic: string, done: Done = () => undefined): this {
    const held = this.#held.get(topic);
    if (held === undefined) {
      this.#later(done);
      return this;
    }
    this.#held.delete(topic);
    held.listeners.clear();
    this.#trie.remove(held.filter, held);
    // Not waited for: what still comes finds no listener, and a broker that is away holds up no close.
    this.#unsubscribe(held.filter.text);
    this.#later(done);
    return this;
  }

  /**
   * @throws never: AEDES_CLOSED, AEDES_EMITTER_FULL, AEDES_MESSAGE_TOO_LARGE and TOPIC_NAME_INVALID go
   * to `done`.
   */
  emit(message: BusMessage, done: Done = () => undefined): this {
    const number = ++this.#number;
    const topic = this.#prefix + message.topic;
    let payload: Buffer;
    try {
      payload = this.#admit(topic, message, number);
    } catch (error) {
      this.#later(() => done(toError(error)));
      return this;
    }
    const finish: Done = (error) => {
      if (!this.#pending.delete(finish)) return;
      this.#awaited.delete(number);
      done(error);
    };
    this.#pending.add(finish);
    const taken = this.#trie.some(topic) ? this.#awaitOwn(number, finish) : finish;
    this.#unsent.push({ topic, payload, answered: (error) => (error ? finish(error) : taken()) });
    this.#send();
    return this;
  }

  /** Sends what waits, if it is connected, and ends the client; the rest is told AEDES_CLOSED. */
  close(done: () => void = () => undefined): this {
    this.closed = true;
    for (const { finish } of [...this.#awaited.values()]) finish(aedesErrors.closed());
    this.#readOn();
    let isOver = false;
    const ended = (): void => {
      if (isOver) return;
      isOver = true;
      for (const finish of this.#pending) finish(aedesErrors.closed());
      done();
    };
    this.#endClient = () => {
      this.#endClient = undefined;
      // Without a connection there is nothing that a patient end could wait for, and it would for ever.
      this.#client.end(!this.#client.connected, ended);
    };
    this.#client.on("close", () => {
      this.#endClient?.();
      ended();
    });
    if (this.#client.connected) this.#send();
    else this.#endClient();
    return this;
  }

  /** MQTT.js sends beyond the broker's Receive Maximum, for which that ends the connection. */
  #send(): void {
    if (this.#isSending) return;
    this.#isSending = true;
    try {
      const limit = this.#client.serverProperties?.receiveMaximum ?? receiveMaximumDefault;
      while (!this.#isAway && this.#unanswered < limit) {
        const next = this.#unsent.shift();
        if (next === undefined) {
          this.#endClient?.();
          return;
        }
        this.#unanswered++;
        this.#client.publish(next.topic, next.payload, { qos: 1 }, (error) => {
          this.#unanswered--;
          next.answered(error ?? undefined);
          this.#send();
        });
      }
    } finally {
      this.#isSending = false;
    }
  }

  /** One request for all who wait; one that failed is made again for the next listener. */
  #subscribe(held: Held, done: Done): void {
    if (held.waiting.push(done) === 1) this.#ask(held);
  }

  /** The client does not ask for a filter that it has, though it is about to unsubscribe it. */
  #ask(held: Held): void {
    const { text } = held.filter;
    const answer = (error: Error | null): void => {
      held.isGranted = !error;
      for (const tell of held.waiting.splice(0)) tell(error ?? undefined);
    };
    this.#client.subscribe(text, { qos: 1 }, (error, granted) => {
      const leaving = granted?.length === 0 ? this.#leaving.get(text) : undefined;
      if (leaving === undefined) {
        answer(error);
        return;
      }
      // Nobody would unsubscribe one that was given up meanwhile.
      void leaving.then(() => (held.listeners.size > 0 ? this.#ask(held) : answer(null)));
    });
  }

  #unsubscribe(filter: string): void {
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#leaving.set(filter, promise);
    this.#client.unsubscribe(filter, () => {
      if (this.#leaving.get(filter) === promise) this.#leaving.delete(filter);
      resolve();
    });
  }

  /** The bytes of a message that may go now. */
  #admit(topic: string, message: BusMessage, number: number): Buffer {
    if (this.closed) throw aedesErrors.closed();
    if (this.#pending.size >= this.#pendingMax)
      throw aedesErrors.emitterFull({ limit: this.#pendingMax });
    parseTopicName(topic, topicLimitsWidest);
    const payload = encode(message, this.#id, number);
    const sizeBytes = framingBytesMax + Buffer.byteLength(topic) + payload.length;
    const limit = this.#client.serverProperties?.maximumPacketSize ?? this.#packetBytesMax;
    this.#packetBytesMax = limit;
    if (sizeBytes > limit) throw aedesErrors.messageTooLarge({ sizeBytes, limit });
    // It waits for as long as the broker is away.
    return unpooledCopy(payload);
  }

  /** The result is to be called when the broker has the message. */
  #awaitOwn(number: number, finish: Done): () => void {
    let left = 2;
    let cancel: Cancel = () => undefined;
    let hasArrived = false;
    const part = (): void => {
      left--;
      if (left === 0) finish();
    };
    this.#awaited.set(number, {
      arrive: () => {
        hasArrived = true;
        cancel();
      },
      finish: (error) => {
        cancel();
        if (error === undefined) part();
        else finish(error);
      },
    });
    return () => {
      if (!hasArrived && !this.closed) cancel = this.#clock.schedule(ownWaitMs, () => finish());
      part();
    };
  }

  #receive({ topic, payload }: BusPacket, done: (error?: Error) => void): void {
    const isWanted = !this.closed && topic.startsWith(this.#prefix);
    const envelope = isWanted ? decode(topic, payload) : undefined;
    if (envelope === undefined) {
      done();
      return;
    }
    const { origin, number, value, shadowed, ...fields } = envelope;
    const content = value === undefined ? {} : { payload: value };
    const message = { ...fields, ...shadowed, ...content } as BusMessage;
    const listeners: BusListener[] = [];
    this.#trie.match(topic, (held) => listeners.push(...held.listeners));
    const own = origin === this.#id ? this.#awaited.get(number) : undefined;
    own?.arrive();
    this.current++;
    // One more for this call, which may have no listener.
    let left = listeners.length + 1;
    const finished = (): void => {
      left--;
      if (left !== 0) return;
      this.current--;
      own?.finish();
      this.#readOn();
    };
    for (const listener of listeners) listener.call(this, message, finished);
    this.#resume = done;
    finished();
    this.#readOn();
  }

  #readOn(): void {
    if (this.current > this.#pendingMax && !this.closed) return;
    const resume = this.#resume;
    this.#resume = undefined;
    resume?.();
  }

  /** Not within the caller's call. */
  #later(done: () => void): void {
    systemClock.soon(done);
  }
}

function encode(message: BusMessage, origin: string, number: number): Buffer {
  const { payload, origin: ownOrigin, number: ownNumber, value, shadowed, ...fields } = message;
  const own = { origin: ownOrigin, number: ownNumber, value, shadowed };
  const isPlain = typeof payload === "string" || payload instanceof Uint8Array;
  const content = isPlain ? { payload } : payload === undefined ? {} : { value: payload };
  const envelope = { ...fields, ...content, origin, number, shadowed: own };
  return encodePacket(envelope as unknown as AedesPacket);
}

/** Undefined: published under our prefix by somebody else, and no message. */
function decode(topic: string, payload: string | Buffer): Envelope | undefined {
  try {
    const envelope = decodePacket(topic, Buffer.from(payload)) as Envelope;
    return typeof envelope.topic === "string" ? envelope : undefined;
  } catch {
    return undefined; // as any other bytes
  }
}
