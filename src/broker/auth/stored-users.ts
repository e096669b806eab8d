// Users in the store: name and hash, one key each in the `meta` database. They are read at the
// start and kept in memory, in bounded number, since every login asks for one.
//
// Memory follows the rows as they are applied, whichever node has written them, and nothing else: so
// all nodes end with the same. A change is told to whoever has to look again at those who are in. A
// record that comes behind the start and cannot be read counts as none.

import { isCodedError } from "../../base/index.ts";
import { followRows, type MapShard } from "../../store/index.ts";
import { brokerErrors } from "../errors.ts";
import { userNameFault } from "./password-file.ts";
import { parsePasswordHash } from "./password-hash.ts";
import type { Users } from "./password-method.ts";

export type StoredUser = { readonly name: string; readonly form: string; readonly sinceUs: number };

const prefix = "user/";
const formatVersion = 1;
export const storedUsersMax = 100_000;

/** Whether the user has to be there already, or must not. */
export type UserExpectation = "known" | "new";

export class StoredUsers implements Users {
  readonly #meta: MapShard;
  readonly #changed: () => void;
  readonly #written: (() => Promise<void> | undefined) | undefined;
  readonly #users = new Map<string, { readonly hash: string; readonly sinceUs: number }>();

  /** `written`: what a write of this node waits for when it is committed. */
  constructor(meta: MapShard, changed: () => void, written?: () => Promise<void> | undefined) {
    this.#meta = meta;
    this.#changed = changed;
    this.#written = written;
  }

  /**
   * A record that cannot be read later is told to `unread`; whom it names is unknown here.
   * @throws BROKER_USERS_INVALID when one cannot be read now: a lost denial would let somebody in.
   */
  async load(unread: (error: unknown) => void): Promise<void> {
    const faults: unknown[] = [];
    let onFault = (error: unknown): void => void faults.push(error);
    await followRows(this.#meta, prefix, {
      put: (key, value) => {
        this.#forget(nameOf(key));
        try {
          this.#read(key, value);
        } catch (error) {
          onFault(error);
        }
      },
      gone: (key) => this.#forget(nameOf(key)),
      exchanged: (keys) => {
        for (const name of this.#users.keys()) if (!keys.has(keyOf(name))) this.#forget(name);
      },
    });
    if (faults.length > 0) throw faults[0];
    onFault = unread;
  }

  #forget(name: string): void {
    this.#users.delete(name);
    this.#changed();
  }

  #read(key: string, value: Buffer): void {
    try {
      const { version, name, hash, sinceUs } = JSON.parse(value.toString("utf8"));
      if (version !== formatVersion || typeof name !== "string") throw new Error("unknown form");
      if (typeof hash !== "string" || parsePasswordHash(hash) === undefined) {
        throw new Error("unknown hash");
      }
      this.#users.set(name, { hash, sinceUs: Number(sinceUs) });
    } catch (error) {
      throw brokerErrors.usersInvalid({ line: 0, reason: `stored record ${key}` }, error);
    }
  }

  find(user: string): string | undefined {
    return this.#users.get(user)?.hash;
  }

  /** Without hashes, by name. */
  list(): StoredUser[] {
    return [...this.#users]
      .map(([name, { hash, sinceUs }]) => ({ name, form: hash.split("$")[1] ?? "", sinceUs }))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /**
   * Adds a user or changes its hash. Durable when it resolves. False: it was not as expected.
   * @throws BROKER_USERS_INVALID for a name or hash that cannot be; what the store throws.
   */
  async put(name: string, hash: string, nowUs: number, expect?: UserExpectation): Promise<boolean> {
    const fault = userNameFault(name) ?? (parsePasswordHash(hash) ? undefined : "unknown hash");
    if (fault !== undefined) throw brokerErrors.usersInvalid({ line: 0, reason: fault });
    if (!this.#users.has(name) && this.#users.size >= storedUsersMax) {
      throw brokerErrors.usersInvalid({ line: 0, reason: `there are ${storedUsersMax} already` });
    }
    const record = { version: formatVersion, name, hash, sinceUs: nowUs };
    return this.#write(keyOf(name), Buffer.from(JSON.stringify(record)), expect);
  }

  /** False: there was none. Durable when it resolves. */
  remove(name: string): Promise<boolean> {
    return this.#write(keyOf(name), undefined, "known");
  }

  /** What a replica that lags has read is no answer: the commit checks it. */
  async #write(key: string, value: Buffer | undefined, expect: UserExpectation | undefined) {
    try {
      await this.#meta.transact(async (tx) => {
        // Read, so that a commit of unknown fate that lands late undoes no later change.
        await tx.get(key);
        if (expect === "known") tx.assertPresent(key);
        if (expect === "new") tx.assertAbsent(key);
        if (value === undefined) tx.delete(key);
        else tx.put(key, value);
      });
      await this.#written?.();
      return true;
    } catch (error) {
      if (isCodedError(error, "STORE_PRECONDITION_FAILED")) return false;
      throw error;
    }
  }
}

/** Names may hold what keys may not. */
function keyOf(name: string): string {
  return prefix + Buffer.from(name, "utf8").toString("base64url");
}

function nameOf(key: string): string {
  return Buffer.from(key.slice(prefix.length), "base64url").toString("utf8");
}
