// Keys of the `state` database that belong to sessions and retained messages.
//
//   session/<client>/claim|closed|cursor|ids|will   one record each
//   session/<client>/out/<send number>              in-flight records, in send order
//   session/<client>/job/<filter>                   retained ones still owed, by filter or topic
//   sub/<client>/<filter>                           subscriptions: a start reads only them
//   live/<client>  or  due/<time>/<client>          exactly one of them per durable session
//   group/<shared filter>/claim|start|cursor|ids    durable shared groups, sharded by their names
//   group/<shared filter>/out/<number>              messages that members hold
//   fire/<client>/<epoch>                           wills that are being published
//   will/<client>/<start>/<number>                  wills of sessions in memory
//   fence/<client>                                  in each shard: against former owners
//   retained/<topic>                                sharded by topic, the others by client id
// A long client id or filter is replaced by its SHA-256, and the record holds the text.

import { createHash } from "node:crypto";
import { escapeLevel } from "../store/index.ts";

/** Longer texts are hashed: a client id and a filter together stay far below a key's 64 KiB. */
const levelBytesMax = 1024;
const utf8BytesMax = 3;

/** Longest topic of a retained message: with its prefix it is still a key. */
export const retainedTopicBytesMax = 65_000;

export const sessionPrefix = "session/";
export const livePrefix = "live/";
export const duePrefix = "due/";
export const subscriptionPrefix = "sub/";
export const firePrefix = "fire/";
export const keptWillPrefix = "will/";
export const fencePrefix = "fence/";
export const groupPrefix = "group/";
export const retainedPrefix = "retained/";
/** Of the key under `group/` that stands for the group. */
export const groupClaimSuffix = "/claim";
export const groupStartSuffix = "/start";

/** Foreign text as one level of a key; different texts give different levels. */
export function keyLevel(text: string): string {
  const escaped = escapeLevel(text);
  const isShort = escaped.length * utf8BytesMax <= levelBytesMax;
  if (isShort || Buffer.byteLength(escaped) <= levelBytesMax) return escaped;
  // "%~" cannot come out of the escaping above.
  return `%~${createHash("sha256").update(text).digest("hex")}`;
}

export function isHashedLevel(level: string): boolean {
  return level.startsWith("%~");
}

/** A number as a level that sorts by value. */
export function numberLevel(value: number): string {
  return value.toString(16).padStart(16, "0");
}

/** Those that are seldom asked for are made when they are. */
export class SessionKeys {
  readonly prefix: string;
  readonly claim: string;
  readonly closed: string;
  readonly cursor: string;
  readonly ids: string;
  readonly outPrefix: string;
  readonly #client: string;

  constructor(clientId: string) {
    this.#client = keyLevel(clientId);
    this.prefix = `${sessionPrefix}${this.#client}/`;
    const { cursor, outPrefix } = stateKeys(this.prefix);
    this.claim = `${this.prefix}claim`;
    this.closed = `${this.prefix}closed`;
    this.cursor = cursor;
    this.ids = `${this.prefix}ids`;
    this.outPrefix = outPrefix;
  }

  get will(): string {
    return `${this.prefix}will`;
  }

  get jobPrefix(): string {
    return `${this.prefix}job/`;
  }

  get subPrefix(): string {
    return `${subscriptionPrefix}${this.#client}/`;
  }

  get live(): string {
    return livePrefix + this.#client;
  }

  get firePrefix(): string {
    return `${firePrefix}${this.#client}/`;
  }

  out(sendNumber: number): string {
    return this.outPrefix + numberLevel(sendNumber);
  }

  job(filter: string): string {
    return this.jobPrefix + keyLevel(filter);
  }

  sub(filter: string): string {
    return this.subPrefix + keyLevel(filter);
  }

  due(dueUs: number): string {
    return `${duePrefix}${numberLevel(dueUs)}/${this.#client}`;
  }

  fire(epoch: number): string {
    return this.firePrefix + numberLevel(epoch);
  }
}

export function sessionKeys(clientId: string): SessionKeys {
  return new SessionKeys(clientId);
}

/** The `prefix` of a session's keys alone, for who looks at very many. */
export function prefixOf(clientId: string): string {
  return `${sessionPrefix}${keyLevel(clientId)}/`;
}

/** Those that say how far the session with this prefix has come. */
export function stateKeys(prefix: string): Pick<SessionKeys, "cursor" | "outPrefix"> {
  return { cursor: `${prefix}cursor`, outPrefix: `${prefix}out/` };
}

/** In the shard of whatever the client may have under way. */
export function fenceKey(clientId: string): string {
  return fencePrefix + keyLevel(clientId);
}

/** The prefix of the wills that connections of this client have left. */
export function keptWillsOf(clientId: string): string {
  return `${keptWillPrefix}${keyLevel(clientId)}/`;
}

export type GroupKeys = {
  readonly prefix: string;
  readonly claim: string;
  readonly start: string;
  readonly cursor: string;
  readonly ids: string;
  readonly untold: string;
  readonly outPrefix: string;
  out(number: number): string;
};

/** `name`: the whole shared filter. */
export function groupKeys(name: string): GroupKeys {
  const group = groupPrefix + keyLevel(name);
  const prefix = `${group}/`;
  const outPrefix = `${prefix}out/`;
  return {
    prefix,
    claim: group + groupClaimSuffix,
    start: group + groupStartSuffix,
    cursor: `${prefix}cursor`,
    ids: `${prefix}ids`,
    untold: `${prefix}untold`,
    outPrefix,
    out: (number) => outPrefix + numberLevel(number),
  };
}

/** The `outPrefix` of its group, if a key under `group/` begins with that. */
export function groupOutPrefixOf(key: string): string | undefined {
  const end = key.indexOf("/", groupPrefix.length);
  return key.startsWith("/out/", end) ? key.slice(0, end + "/out/".length) : undefined;
}

/** The client's level in a key under `sub/`. */
export function clientLevelOf(key: string): string {
  return key.slice(subscriptionPrefix.length, key.indexOf("/", subscriptionPrefix.length));
}

/** The client's level in a key under `session/`, if it is that of a claim. */
export function clientOfClaim(key: string): string | undefined {
  const end = key.indexOf("/", sessionPrefix.length);
  return key.slice(end) === "/claim" ? key.slice(sessionPrefix.length, end) : undefined;
}

/** The filter's level in a key under `sub/`. */
export function filterLevelOf(key: string): string {
  return key.slice(key.indexOf("/", subscriptionPrefix.length) + 1);
}

/** The client's level in a key under `due/`. */
export function clientOfDue(key: string): string {
  return key.slice(duePrefix.length + 17);
}

/** The moment in a key under `due/`. */
export function dueOfKey(key: string): number {
  return Number.parseInt(key.slice(duePrefix.length, duePrefix.length + 16), 16);
}

/** The send number in a key under `out/`. */
export function sendNumberOfKey(key: string): number {
  return Number.parseInt(key.slice(-16), 16);
}
