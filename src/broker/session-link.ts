// One connection as its session sees it: messages out, in the form and within the limits of this
// client. What does not fit into the outbound buffer is the session's to keep.

import type { Clock } from "../base/index.ts";
import {
  createFrame,
  type FrameRun,
  type Qos,
  reason,
  remainingExpiryS,
  type ServerConnection,
  type StoredFrame,
  StoredRun,
} from "../mqtt/index.ts";
import type {
  Delivery,
  MessageRun,
  RunDelivery,
  SendResult,
  SessionLink,
  Unfit,
} from "../session/index.ts";
import type { Ttv, TtvRun } from "../store/index.ts";
import { topicLimitsWidest, topicNameFault } from "../topic/index.ts";
import type { Client, Rights } from "./access.ts";
import type { BrokerCounters } from "./counters.ts";
import type { DeviceProfile } from "./limits/devices.ts";
import { createRate, type Rate } from "./limits/rate.ts";
import { LiveRun } from "./live-run.ts";
import type { Refusal } from "./outbound-total.ts";
import type { ConnectionTap } from "./tap.ts";
import type { ConnectionOutput } from "./write-path.ts";

export interface LinkOwner {
  /** Its rights may change with a new login. */
  readonly client: Client;
  readonly isDurable: boolean;
  /** Its session is to hear when the pace has room again. */
  paced(waitMs: number): void;
}

export type LinkParts = {
  readonly core: ServerConnection;
  readonly output: ConnectionOutput;
  readonly owner: LinkOwner;
  readonly rights: Rights;
  readonly clock: Clock;
  readonly counters: BrokerCounters;
  /** Of a client that takes less than it can say. */
  readonly device: DeviceProfile | undefined;
  readonly tap: Pick<ConnectionTap, "deliver" | "isWatched">;
};

/** Scratch of one call. */
const storedRun = new StoredRun();
/** Between two looks at rules that may be stale: every session that waits takes them. */
const staleRulesMs = 500;

export class ClientLink implements SessionLink {
  readonly version: 4 | 5;
  readonly receiveMaximum: number;
  readonly #parts: LinkParts;
  readonly #pace: Rate | undefined;

  /** REQUIRES: CONNECT has come. */
  constructor(parts: LinkParts) {
    this.#parts = parts;
    this.version = parts.core.version;
    this.receiveMaximum = parts.core.clientReceiveMaximum;
    const { device, clock } = parts;
    this.#pace = device && createRate(device.messagesPerS, clock.elapsedMs());
  }

  get lacksOptions(): boolean {
    return this.version === 4 && !this.#parts.core.connectPacket.bridge;
  }

  publish(message: Ttv, delivery: Delivery): SendResult {
    const result = this.#publish(message, delivery);
    this.#parts.tap.deliver(message.topic, message.frame.length, delivery, result);
    return result;
  }

  #publish(message: Ttv, delivery: Delivery): SendResult {
    const { core, output, counters } = this.#parts;
    if (core.state !== "connected") return "full";
    if (this.#refusalAt(delivery.qos) === "waits" && this.awaitsRules()) return "full";
    if (!this.#mayGet(message)) {
      // To the session it is as good as done, like a message that the client cannot take.
      counters.deliveriesDenied++;
      return "denied";
    }
    if (this.#isTooLarge(message)) return "too_large";
    const remainingExpiryS = this.#remainingExpiryS(message.expiryUs);
    if (remainingExpiryS === 0 && !leavesExpired(message, delivery)) {
      // It has waited where no session looks: for the disk, another node or a hook.
      counters.deliveriesExpired++;
      return "expired";
    }
    if (!output.admits(message.frame.length, this.#refusalAt(delivery.qos))) {
      counters.deliveriesFull++;
      return "full";
    }
    if (!this.#keepsPace()) {
      output.unused();
      return "full";
    }
    const { qos, dup, retain, packetId, subscriptionIds } = delivery;
    const { topic } = message;
    const options = { qos, dup, retain, packetId, subscriptionIds, remainingExpiryS, topic };
    const { waitingBytes } = output;
    const result = core.sendPublish(frameOf(message), options);
    if (result === "sent") output.took(waitingBytes, qos);
    else output.unused();
    if (result === "ended") return "full";
    if (result === "too_large") counters.deliveriesTooLarge++;
    else if (qos === 0) counters.deliveriesQos0++;
    else if (qos === 1) counters.deliveriesQos1++;
    else counters.deliveriesQos2++;
    return result;
  }

  publishRun(run: MessageRun | TtvRun, count: number, delivery: RunDelivery): boolean {
    const { core, output, counters, device, tap, clock, rights } = this.#parts;
    if (device !== undefined || tap.isWatched || rights.mayBeStale) return false;
    const frames = run.kind === "stored" ? this.#storedFrames(run, count) : this.#liveFrames(run);
    if (frames === undefined) return false;
    const sizeBytes = (frames.starts[count] as number) - frames.start;
    if (!output.admits(sizeBytes, this.#refusalAt(delivery.qos))) return false;
    const { waitingBytes } = output;
    if (!core.sendRun(frames, count, delivery, frames.expiry && clock.wallUs())) {
      output.unused();
      return false;
    }
    output.took(waitingBytes, delivery.qos);
    if (delivery.qos === 0) counters.deliveriesQos0 += count;
    else counters.deliveriesQos1 += count;
    return true;
  }

  refusesRun(run: MessageRun): boolean {
    const { core, output, counters, device, tap } = this.#parts;
    if (device !== undefined || tap.isWatched || core.state !== "connected") return false;
    if (!(run instanceof LiveRun) || this.#liveFrames(run) === undefined) return false;
    if (output.admits(run.frameBytesMin)) {
      output.unused();
      return false;
    }
    counters.deliveriesFull += run.count;
    return true;
  }

  #refusalAt(qos: Qos): Refusal {
    return qos > 0 && this.#parts.owner.isDurable ? "waits" : "loses";
  }

  #liveFrames(run: MessageRun): FrameRun | undefined {
    const { owner, rights } = this.#parts;
    if (!(run instanceof LiveRun)) return undefined;
    const { frames } = run;
    if (frames.expiry !== undefined && this.#hasAnyExpired(frames.expiry.timesUs)) return undefined;
    for (let index = 0; index < (frames.isMixed ? frames.count : 1); index++) {
      if (!rights.may("receive", owner.client, frames.topicAt(index).text)) return undefined;
    }
    return frames;
  }

  #storedFrames(run: TtvRun, count: number): FrameRun | undefined {
    if (run.form === "raw" || !this.#mayReceive(run, count)) return undefined;
    return storedRun.fill(run, count, run.form === "v5" ? 5 : 4) ? storedRun : undefined;
  }

  #hasAnyExpired(timesUs: readonly number[]): boolean {
    const nowUs = this.#parts.clock.wallUs();
    // By index: an iterator makes an object of each time.
    for (let at = 0; at < timesUs.length; at++) if ((timesUs[at] as number) <= nowUs) return true;
    return false;
  }

  #mayReceive(run: TtvRun, count: number): boolean {
    const { owner, rights } = this.#parts;
    if (rights.isOpenLike(StoredRun.firstTopicByte(run))) return true;
    for (let index = 0; index < count; index++) {
      if (index > 0 && run.topicId(index) === run.topicId(index - 1)) continue;
      if (!rights.may("receive", owner.client, run.topic(index))) return false;
    }
    return true;
  }

  askRoom(sizeBytes: number): boolean {
    return this.#parts.output.expects(sizeBytes);
  }

  isBackedUp(): boolean {
    return this.#parts.output.isBackedUp();
  }

  awaitsRules(): boolean {
    const { rights, counters, owner } = this.#parts;
    if (!rights.mayBeStale) return false;
    counters.deliveriesUnconfirmed++;
    owner.paced(staleRulesMs);
    return true;
  }

  unfit(message: Ttv, delivery: Delivery): Unfit | undefined {
    if (!this.#mayGet(message)) return "denied";
    if (this.#isTooLarge(message)) return "too_large";
    const { qos, dup, retain, packetId, subscriptionIds } = delivery;
    const remainingExpiryS = this.#remainingExpiryS(message.expiryUs);
    const options = { qos, dup, retain, packetId, subscriptionIds, remainingExpiryS };
    return this.#parts.core.fitsPublish(frameOf(message), options) ? undefined : "too_large";
  }

  pubrel(packetId: number, reasonCode: number): void {
    if (this.#parts.core.state === "connected") this.#parts.core.sendPubrel(packetId, reasonCode);
  }

  end(reasonCode: number): void {
    const { core } = this.#parts;
    // Not accepted yet, so CONNACK tells it, which has other reasons.
    if (core.state === "deciding") core.refuseConnect(reason.serverUnavailable);
    else core.disconnect(reasonCode);
  }

  #mayGet({ topic, form }: Ttv): boolean {
    const { owner, rights } = this.#parts;
    // The store by itself takes any text for a topic, and no PUBLISH can be made of some.
    if (form === "raw" && topicNameFault(topic, topicLimitsWidest) !== undefined) return false;
    return rights.may("receive", owner.client, topic);
  }

  #isTooLarge({ frame }: Ttv): boolean {
    const { device, counters } = this.#parts;
    if (device === undefined || frame.length <= device.packetBytesMax) return false;
    counters.deliveriesTooLargeForDevice++;
    return true;
  }

  #keepsPace(): boolean {
    if (this.#pace === undefined) return true;
    const { clock, counters, owner } = this.#parts;
    const nowMs = clock.elapsedMs();
    if (this.#pace.take(nowMs)) return true;
    counters.deliveriesPaced++;
    owner.paced(this.#pace.waitMs(nowMs));
    return false;
  }

  #remainingExpiryS(expiryUs: number): number | undefined {
    return expiryUs === 0 ? undefined : remainingExpiryS(expiryUs, this.#parts.clock.wallUs());
  }
}

/** QoS 2 that may have been sent has to be completed. An interval of 0 means "now or never". */
function leavesExpired({ frame, expiryOffset }: Ttv, { qos, dup }: Delivery): boolean {
  return (qos === 2 && dup) || (expiryOffset > 0 && frame.readUInt32BE(expiryOffset) === 0);
}

function frameOf(message: Ttv): StoredFrame {
  const { form, frame, expiryOffset } = message;
  if (form !== "raw") return { bytes: frame, version: form === "v5" ? 5 : 4, expiryOffset };
  const { topic, qos, retain } = message;
  return createFrame({ topic, payload: frame, qos, retain });
}
