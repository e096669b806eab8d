// What the generations of a log shard (generations.ts) need of it and of the store.

import type { Logger } from "../../base/index.ts";
import type { BlockRoom } from "../block-room.ts";
import type { LtsSettings } from "../core/lts.ts";
import type { MendParts } from "../mending.ts";
import type { RecoveryPoint } from "../shard-store.ts";
import type { BlockReader } from "./block-reader.ts";
import type { OpenSlabs } from "./open-slabs.ts";
import type { SlabName } from "./slab-name.ts";
import type { LostStream, VisitLogged } from "./slab-parts.ts";
import type { SlabCounters } from "./slab-stores.ts";

export type GenerationsParts = {
  /** Folder of the shard: one folder per generation in it. */
  readonly dir: string;
  readonly kv: MendParts;
  readonly reader: BlockReader;
  readonly openSlabs: OpenSlabs;
  readonly slabCounters?: SlabCounters;
  readonly whenCopied?: (run: () => void) => void;
  /** Folders of what is being copied from another replica. */
  readonly staged?: () => Promise<readonly SlabName[]>;
  /** A checkpoint was taken, and there may be such folders beside `own`. */
  readonly onStagedPassed?: (own: readonly SlabName[]) => void;
  /** How topics are learned: for generations that begin, and in the current one. */
  readonly lts: () => LtsSettings;
  readonly logger: Logger;
  readonly phase: (name: string) => void;
  readonly room: Pick<BlockRoom, "mayWrite" | "mayWriteAlone" | "isShort">;
  readonly onMemory: (deltaBytes: number) => void;
  /** A block was sealed: the current generation has grown. */
  readonly onSealed: (sizeBytes: number) => void;
  /** A sealed slab was mended, or left the table because nothing helped: wants a checkpoint. */
  readonly onSetAside: () => void;
  /** Who has not passed these is to be told, whatever matched last. */
  readonly onLost: (lost: readonly LostStream[]) => void;
  /** A slab takes nothing more: the shard cannot go on. */
  readonly onFailure: (error: Error) => void;
  readonly recoveries: () => readonly RecoveryPoint[];
  /** The TTVs that the log still has, for a slab that has lost some. */
  readonly logged: (visit: VisitLogged) => Promise<void>;
};
