// Looks at the volume and at each group in turn: measures what it uses, has space freed near its quota
// (group-freeing.ts), and its maps compacted when it is full.
//
// One look at a group at a time. One that fails is logged and tried again. Nothing is concluded from
// a look during which a database has moved in or out: the next one follows at once.

import {
  type Cancel,
  type CodedError,
  type Disk,
  isCodedError,
  settlesWithin,
  toError,
} from "../base/index.ts";
import type { ShardNumber } from "./api.ts";
import { nextSpaceState, type SpaceState, type Watermarks } from "./core/watermarks.ts";
import { Errands, type Failures, failedAgain, ifLasting } from "./errands.ts";
import { storeErrors } from "./errors.ts";
import type { Group } from "./group.ts";
import { type FreeingParts, GroupFreeing, logsOf } from "./group-freeing.ts";
import { MapReclaimer } from "./map/map-reclaimer.ts";

export type GroupKeeperParts = FreeingParts & {
  readonly disk: Disk;
  readonly dir: string;
  readonly watermarks: Watermarks;
};

const lookIntervalMs = 1_000;
/** Measuring takes as long as there are files, and a start must not. */
const startWaitMsMax = 1_000;
/** Measured at least this often, and when so much was written since. */
const measureIntervalMs = 30_000;
const measureShare = 1 / 64;

export class GroupKeeper {
  readonly #parts: GroupKeeperParts;
  readonly #measuredAtMs = new Map<Group, number>();
  readonly #told = new Map<Group, Group["state"]>();
  readonly #reclaimers = new Map<Group, MapReclaimer>();
  readonly #errands: Errands;
  readonly #freeing: GroupFreeing;
  #space: SpaceState = "roomy";
  #spaceAtMs = 0;
  #freeBytes = 0;
  #totalBytes = 0;
  #failures: Failures | undefined;
  #cancel: Cancel | undefined;
  #kicked = false;
  #looking = false;
  #closed = false;

  constructor(parts: GroupKeeperParts) {
    this.#parts = parts;
    this.#errands = new Errands(parts.clock, this.#failed);
    this.#freeing = new GroupFreeing(parts, this.#errands);
    for (const group of parts.groups) this.#reclaimers.set(group, new MapReclaimer(group, parts));
    this.#arm(0);
  }

  /** Until then a full group or volume takes whatever comes. REQUIRES: no look has begun. */
  async measureFirst(): Promise<void> {
    this.#cancel?.();
    this.#looking = true;
    const measured = this.#look((group) => this.#measure(group)).finally(() => {
      this.#looking = false;
      this.#arm(0);
    });
    await settlesWithin(this.#parts.clock, startWaitMsMax, measured);
  }

  /** What the volume allows. */
  get refusal(): CodedError | undefined {
    if (this.#space === "roomy") return undefined;
    return storeErrors.volumeLow({ dir: this.#parts.dir, freeBytes: this.#freeBytes });
  }

  /** Whether the volume would not be low with so much more on it. */
  hasRoomFor(sizeBytes: number): boolean {
    const space = { freeBytes: this.#freeBytes - sizeBytes, totalBytes: this.#totalBytes };
    return nextSpaceState("roomy", space, this.#parts.watermarks) === "roomy";
  }

  /** The last room belongs to deletes and progress. */
  get lastRoomRefusal(): CodedError | undefined {
    return this.#space === "critical" ? this.refusal : undefined;
  }

  get space(): {
    readonly state: SpaceState;
    readonly sinceMs: number;
    readonly freeBytes: number;
  } {
    return { state: this.#space, sinceMs: this.#spaceAtMs, freeBytes: this.#freeBytes };
  }

  get failing(): Failures | undefined {
    return ifLasting(this.#failures, this.#parts.clock);
  }

  /** As last looked up. */
  floorOf(shard: ShardNumber): number | undefined {
    return this.#freeing.floorOf(shard);
  }

  /** A group has changed its state or grown much: does not wait for the next look. */
  kick(): void {
    if (this.#kicked || this.#closed) return;
    this.#kicked = true;
    if (this.#looking) return;
    this.#cancel?.();
    this.#arm(0);
  }

  measureSoon(group: Group): void {
    this.#measuredAtMs.delete(group);
    this.kick();
  }

  isDue(group: Group): boolean {
    return group.writtenBytes > group.quotaBytes * measureShare;
  }

  close(): void {
    this.#closed = true;
    this.#cancel?.();
  }

  #arm(delayMs: number): void {
    if (this.#closed) return;
    this.#cancel = this.#parts.clock.schedule(delayMs, () => {
      this.#kicked = false;
      this.#looking = true;
      void this.#look((group) => this.#lookAt(group)).finally(() => {
        this.#looking = false;
        this.#arm(this.#kicked ? 1 : lookIntervalMs);
      });
    });
  }

  async #look(at: (group: Group) => Promise<void>): Promise<void> {
    try {
      await this.#ask("the volume", () => this.#lookAtVolume());
      for (const group of this.#parts.groups) {
        await this.#ask(`group ${group.name}`, () => at(group).catch(this.#failed));
      }
    } catch (error) {
      this.#failed(error);
    }
  }

  /** A look that hangs is logged only once, and counts as a failure until it ends. */
  async #ask(name: string, look: () => Promise<void>): Promise<void> {
    if (await this.#errands.run(name, look)) return;
    this.#failures = failedAgain(this.#failures, this.#parts.clock, `${name} does not answer`);
  }

  async #lookAt(group: Group): Promise<void> {
    const { moves } = group;
    const isValid = (): boolean => group.moves === moves && !this.#closed;
    const logs = logsOf(this.#parts.shardsOf(group));
    const counted = new Map(logs.map((log) => [log, log.generations.list[0]?.number ?? 0]));
    await this.#measure(group);
    if (!isValid() || group.state === "open") return;
    if (await this.#freeing.free({ group, counted, isValid })) this.measureSoon(group);
    if (group.state === "full") this.#reclaim(group);
  }

  readonly #failed = (error: unknown): void => {
    if (this.#closed || isDrop(error)) return;
    const reason = toError(error).message;
    this.#failures = failedAgain(this.#failures, this.#parts.clock, reason);
    this.#parts.logger.warn("store.quota_look_failed", { reason });
  };

  async #lookAtVolume(): Promise<void> {
    const { disk, dir, watermarks, clock, logger } = this.#parts;
    const space = await disk.space(dir);
    this.#parts.room.saw(space.freeBytes);
    this.#freeBytes = space.freeBytes;
    this.#totalBytes = space.totalBytes;
    const state = nextSpaceState(this.#space, space, watermarks);
    if (state === this.#space) return;
    const fields = { dir, freeBytes: space.freeBytes, totalBytes: space.totalBytes, state };
    if (state === "roomy") logger.info("store.volume_roomy_again", fields);
    else logger.error("store.volume_low", fields);
    this.#space = state;
    this.#spaceAtMs = Math.round(clock.wallUs() / 1_000);
  }

  async #measure(group: Group): Promise<void> {
    const nowMs = this.#parts.clock.elapsedMs();
    const lastMs = this.#measuredAtMs.get(group) ?? Number.NEGATIVE_INFINITY;
    const isOld = nowMs - lastMs >= measureIntervalMs || group.state !== "open";
    if (!isOld && !this.isDue(group)) return group.update();
    this.#measuredAtMs.set(group, nowMs);
    const { sinceBytes, rowsBytes, moves } = group;
    let sizeBytes = 0;
    for (const { shard, measure } of this.#parts.shardsOf(group)) {
      if (this.#closed) return;
      try {
        sizeBytes += await measure();
      } catch (error) {
        if (!isDrop(shard.failure)) throw error;
      }
    }
    if (group.moves !== moves) return;
    group.measured(sizeBytes, sinceBytes, rowsBytes);
    this.#tell(group);
  }

  #tell(group: Group): void {
    if (group.state === (this.#told.get(group) ?? "open")) return;
    this.#told.set(group, group.state);
    const { physicalBytes, quotaBytes, logBytes } = group;
    const fields = { group: group.name, physicalBytes, quotaBytes, logBytes };
    if (group.state === "full") this.#parts.logger.error("store.quota_full", fields);
    else this.#parts.logger.info(`store.quota_${group.state}`, fields);
  }

  /** Beside the looks: it takes as long as the maps are large. */
  #reclaim(group: Group): void {
    if (this.#closed) return;
    const maps = this.#parts
      .shardsOf(group)
      .flatMap(({ map, sizeBytes }) => (map === undefined ? [] : { map, sizeBytes: sizeBytes() }));
    const pass = this.#reclaimers.get(group)?.begin(maps, this.#freeBytes);
    pass?.then(() => this.measureSoon(group), this.#failed);
  }
}

/** A database that goes during a look is no fault. */
function isDrop(error: unknown): boolean {
  return isCodedError(error, "STORE_DATABASE_DROPPED");
}
