// What every part of the session room needs: components apart from settings.

import type { Clock, Logger } from "../base/index.ts";
import type { MapShard, Store } from "../store/index.ts";
import type { LiveSubscriptions, WillPublisher } from "./api.ts";
import type { Checkpointer } from "./checkpointer.ts";
import type { InFlightTotal } from "./core/in-flight-total.ts";
import type { RecentBodies } from "./core/kept-message.ts";
import type { MemoryQueues } from "./core/memory-queues.ts";
import type { Owner } from "./core/records.ts";
import type { TrimPlaces } from "./core/trim-places.ts";
import type { UnackedCopies } from "./core/unacked-copies.ts";
import type { Groups } from "./groups/member.ts";
import type { SessionTable } from "./inspect/table.ts";
import type { LargeSessions } from "./large-sessions.ts";
import type { SessionListings } from "./listing.ts";
import type { RetainedStore } from "./retained.ts";
import type { RetainedPace } from "./retained-pace.ts";
import type { SessionCounters, SessionSettings } from "./settings.ts";

export type SessionContext = {
  readonly store: Store;
  readonly clock: Clock;
  /** This start of this node, where several nodes share the store. */
  readonly owner: Owner | undefined;
  readonly logger: Logger;
  readonly live: LiveSubscriptions;
  readonly wills: WillPublisher;
  readonly retained: RetainedStore;
  readonly settings: SessionSettings;
  readonly counters: SessionCounters;
  readonly groups: Groups;
  readonly table: SessionTable;
  readonly memoryQueues: MemoryQueues;
  readonly unackedCopies: UnackedCopies;
  readonly inFlightTotal: InFlightTotal;
  /** Of sessions in memory that have not stopped. */
  readonly memorySubscriptions: { count: number };
  readonly bodies: RecentBodies;
  readonly trimPlaces: TrimPlaces;
  readonly retainedPace: RetainedPace;
  readonly listings: SessionListings;
  readonly largeSessions: LargeSessions;
  /** Whether in-flight records may share rows. */
  readonly bundles: () => boolean;
  /** Whether they may refer to retained messages. */
  readonly retainedRefs: () => boolean;
  /** One per state shard. */
  checkpointer(shard: MapShard): Checkpointer;
};
