// Retained puts of sessions on a cluster (docs/decisions/093, 107). A client whose session goes on at
// another node may have a put under way at its former one, which shall not take the place of what it
// puts afterwards. Who takes a session without the word of its owner leaves a fence in each shard
// first; puts are guarded by the fence that they know, and who meets another one goes on only if the
// session is still its own.
//
// Keeps: the puts of a client to a shard are decided in the order of the calls, also behind a fence,
// and behind the wills of its former connections.

import { type CodedError, createLru, isCodedError, sleep, toError } from "../base/index.ts";
import { countedBytes, type MapShard, type MapWrite, storeErrors } from "../store/index.ts";
import { sessionErrors } from "./errors.ts";
import { fenceKey } from "./keys.ts";
import { PutGate, type PutGateParts } from "./put-gate.ts";

export type PutOwners = PutGateParts & {
  /** Behind a barrier: the session of this client is served here, and by nobody else. */
  readonly owns: (clientId: string) => Promise<boolean>;
  /** Resolves when wills of its former connections are out; undefined where that is known. */
  readonly afterWills?: (clientId: string) => Promise<void> | undefined;
};

export type OwnedPut = {
  readonly write: MapWrite;
  readonly done: (error: CodedError | undefined) => void;
  /** See `Retained.putOwned`. */
  readonly isWanted?: (() => boolean) | undefined;
};

/** The puts of one client to one shard that are not over. Bounded by what a client has in flight. */
type Line = {
  readonly name: string;
  readonly shard: MapShard;
  readonly gate: PutGate;
  readonly clientId: string;
  /** At the gate, or through it. */
  sentCount: number;
  /** Those that have met a fence, and those that came since. */
  readonly refused: OwnedPut[];
  readonly held: OwnedPut[];
  isLooking: boolean;
  unheard?: CodedError;
};

/** Fences that were met, by shard and client; one that is forgotten is met again. */
const fencesMax = 10_000;
/** A look that needs a majority outlasts an election; then its puts are refused for good. */
const lookMsMax = 10_000;
const retryMs = 100;

export class OwnedPuts {
  readonly #owners: PutOwners;
  readonly #fences = createLru<{ readonly timeUs: number }>(fencesMax, () => 1);
  readonly #lines = new Map<string, Line>();
  readonly #gates = new Map<MapShard, PutGate>();
  /** Clients of puts that were given up since a shard has last decided one: as many as may wait. */
  readonly #doubts = new Map<MapShard, Set<string>>();

  constructor(owners: PutOwners) {
    this.#owners = owners;
  }

  /** A put of this client may yet land: whoever serves it next has to leave fences. */
  isInDoubt(clientId: string): boolean {
    return [...this.#gates.keys()].some(
      (shard) => this.#lines.has(nameOf(shard, clientId)) || this.#doubts.get(shard)?.has(clientId),
    );
  }

  put(shard: MapShard, clientId: string, put: OwnedPut): void {
    const name = nameOf(shard, clientId);
    let line = this.#lines.get(name);
    if (line === undefined) {
      const gate = this.#gates.get(shard) ?? new PutGate(this.#owners);
      this.#gates.set(shard, gate);
      line = { name, shard, gate, clientId, sentCount: 0, refused: [], held: [], isLooking: false };
      this.#lines.set(name, line);
      const look = () => this.#owners.afterWills?.(clientId);
      const first = look();
      if (first !== undefined) this.#holdUntil(line, this.#insist(clientId, look, first));
    }
    if (line.isLooking || line.refused.length > 0) line.held.push(put);
    else this.#send(line, put);
  }

  #send(line: Line, put: OwnedPut): void {
    const { name, shard, gate, clientId } = line;
    const guard = { key: fenceKey(clientId), timeUs: this.#fences.get(name)?.timeUs };
    let isGivenUp = false;
    const told = (error: CodedError | undefined): void => {
      // Writes of a node keep their order.
      if (error === undefined) this.#doubts.delete(shard);
      else if (error.code === "STORE_FATE_UNKNOWN") {
        this.#doubts.set(shard, (this.#doubts.get(shard) ?? new Set<string>()).add(clientId));
      }
      if (!isGivenUp) {
        if (error?.code === "STORE_GUARD_FAILED") line.refused.push(put);
        else put.done(error);
      }
      line.sentCount--;
      this.#goOn(line);
    };
    line.sentCount++;
    gate.pass({
      sizeBytes: countedBytes(put.write) + guard.key.length,
      send: (over) => {
        const decided = (error: CodedError | undefined): void => {
          over();
          told(error);
        };
        if (put.isWanted?.() === false) decided(this.#unheard(line));
        else shard.write([put.write], [guard], decided, "admitted");
      },
      refuse: () => told(this.#unheard(line)),
      // It stays in its line, and so in doubt.
      giveUp: () => {
        isGivenUp = true;
        put.done(storeErrors.fateUnknown({ shard: shard.number }));
      },
    });
  }

  /** One for all: an error with its stack costs more than a put. */
  #unheard(line: Line): CodedError {
    line.unheard ??= sessionErrors.putUnheard({ clientId: JSON.stringify(line.clientId) });
    return line.unheard;
  }

  /** Not before all that was sent is decided: it may meet the fence too, and is older. */
  #goOn(line: Line): void {
    if (line.sentCount > 0 || line.isLooking) return;
    if (line.refused.length === 0) this.#lines.delete(line.name);
    else
      this.#holdUntil(
        line,
        this.#insist(line.clientId, () => this.#learnFence(line)),
      );
  }

  /** Here, and not by the publisher: what that one tries again would come behind later puts. */
  async #insist(
    clientId: string,
    look: () => Promise<void> | undefined,
    first = look(),
  ): Promise<void> {
    const { clock } = this.#owners;
    const endMs = clock.elapsedMs() + lookMsMax;
    for (let looking = first; ; looking = look()) {
      try {
        return await looking;
      } catch (error) {
        if (!isCodedError(error) || error.kind !== "retry") throw error;
      }
      if (clock.elapsedMs() >= endMs) {
        throw sessionErrors.putUnheard({ clientId: JSON.stringify(clientId) });
      }
      await sleep(clock, retryMs);
    }
  }

  #holdUntil(line: Line, look: Promise<void>): void {
    line.isLooking = true;
    look.then(
      () => this.#release(line, (put) => this.#send(line, put)),
      (error: unknown) => {
        if (!isCodedError(error)) throw toError(error);
        this.#release(line, ({ done }) => done(error as CodedError));
      },
    );
  }

  #release(line: Line, take: (put: OwnedPut) => void): void {
    for (const put of line.refused.splice(0)) take(put);
    // Whoever is told may put the next one.
    for (let put = line.held.shift(); put !== undefined; put = line.held.shift()) take(put);
    line.isLooking = false;
    this.#goOn(line);
  }

  /** @throws SESSION_PUT_FENCED, and what a barrier throws. */
  async #learnFence({ name, shard, clientId }: Line): Promise<void> {
    await shard.barrier();
    const timeUs = (await shard.get(fenceKey(clientId)))?.timeUs;
    // In this order: who takes the session from here on leaves another fence.
    if (!(await this.#owners.owns(clientId))) {
      throw sessionErrors.putFenced({ clientId: JSON.stringify(clientId) });
    }
    if (timeUs === undefined) this.#fences.delete(name);
    else this.#fences.set(name, { timeUs });
  }
}

function nameOf(shard: MapShard, clientId: string): string {
  return `${shard.number} ${clientId}`;
}
