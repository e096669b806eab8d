// What the reading of one client (reading.ts) is made of, and what it asks of its connection.

import type { ByteConnection, Clock } from "../base/index.ts";
import type { ServerConnection } from "../mqtt/index.ts";
import type { Session } from "../session/index.ts";
import type { Client } from "./access.ts";
import type { ConnectionTimers } from "./connection-timers.ts";
import type { BrokerCounters } from "./counters.ts";
import type { FilterLine } from "./filter-line.ts";
import type { Floods } from "./floods.ts";
import type { InboundTotal } from "./inbound-total.ts";
import type { Intake } from "./intake.ts";
import type { Traffic } from "./limits/rate.ts";
import type { Portions } from "./portions.ts";
import type { RoundClient, Rounds } from "./rounds.ts";
import type { RequestKind } from "./subscribe-path.ts";
import type { Uploads } from "./uploads.ts";
import type { ConnectionOutput } from "./write-path.ts";

export type ReadingParts = {
  readonly core: ServerConnection;
  readonly transport: ByteConnection;
  readonly output: ConnectionOutput;
  readonly timers: ConnectionTimers;
  readonly traffic: Traffic;
};

/** Of all connections. */
export type SharedReading = {
  readonly portions: Portions;
  readonly rounds: Rounds;
  readonly intake: Intake;
  readonly uploads: Uploads;
  readonly floods: Floods;
  readonly filterLine: FilterLine;
  readonly inbound: InboundTotal;
  readonly clock: Clock;
  readonly counters: BrokerCounters;
};

type Accepted = Pick<RoundClient, "idle"> & {
  readonly session: Session;
  /** What the client has sent is more than may be under way. */
  readonly isBlocked: boolean;
  readonly filtersUnderWay: number;
  readonly isReplicated: boolean;
  readonly isHolding: boolean;
  /** False: it is blocked from now on. */
  admit(kind: RequestKind | "other"): boolean;
  admitPublish(topic: string): boolean;
  holdNoMore(): boolean;
};

export interface ReadingOwner {
  readonly client: Client;
  readonly accepted: Accepted | undefined;
  /** PUBLISHes of the read that is under way. */
  readonly published: number;
  hasEnded(): boolean;
  /** Returns how many of them it has read: all, but for a break or a PUBLISH that has to wait. */
  read(bytes: Buffer): number;
}
