// Room for garbage above what is alive (docs/decisions/054-room-for-garbage.md).
//
// V8 begins a full collection when the old generation and the Buffers made since the last one exceed
// what was alive then by some share, which may be a tenth. Under load that is eight times a second,
// long before a minor collection would have freed those Buffers for nothing. So the share is set here,
// and V8 is told to go by it alone: else 64 MiB of new Buffers begin one, whatever room there is.
// That is docs/decisions/202-buffers-in-the-room.md.
// Of the launcher only: a program that embeds Flagstone owns its process.

import { totalmem } from "node:os";
import { getHeapSpaceStatistics, getHeapStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import type { Clock } from "../base/index.ts";

const mib = 1024 * 1024;
const roomBytesMin = 64 * mib;
/** What V8 lets young Buffers take before it collects the young generation for them. */
const youngBufferBytesMax = 64 * mib;
/**
 * Of the limit of the old generation, for heap and Buffers together. Where V8 counts both, it
 * collects without a pause once they have twice that limit.
 */
const togetherShareMax = 1 / 2;
/** The larger the heap, the longer a collection. */
const roomPercentMin = 50;
const lookIntervalMs = 1000;
/**
 * While the heap grows, as in a start. The share that was right for 15 MiB would give one of 100 MiB
 * room for 400, until the collection behind that.
 */
const growingLookIntervalMs = 50;
const growingFactor = 1.05;

export type Heap = {
  readonly sizes: () => { oldBytes: number; bufferBytes: number; limitBytes: number };
  /** By how much it may grow between two full collections. */
  readonly growBy: (percent: number) => void;
  /** Whether that growth is all that bounds Buffers. At first it is not. */
  readonly countTogether: (isTogether: boolean) => void;
};

const processHeap: Heap = {
  sizes: () => {
    const { external_memory: bufferBytes, heap_size_limit: heapBytesMax } = getHeapStatistics();
    const oldBytes = getHeapSpaceStatistics()
      .filter((space) => !space.space_name.startsWith("new_"))
      .reduce((sum, space) => sum + space.space_used_size, 0);
    return { oldBytes, bufferBytes, limitBytes: oldLimitBytes(heapBytesMax) };
  },
  growBy: (percent) => setFlagsFromString(`--heap-growing-percent=${percent}`),
  countTogether: (isTogether) => {
    // Else V8 adds three tenths of the Buffers that are alive: of a full outbound total, say.
    setFlagsFromString("--external-memory-max-growing-factor=1");
    setFlagsFromString(`--${isTogether ? "" : "no-"}external-memory-accounted-in-global-limit`);
  },
};

/**
 * The limit that V8 tells includes the young generation, which flags may have made larger than the
 * old one: three semi-spaces, each rounded up to a power of two, or what `--max-heap-size` leaves.
 */
function oldLimitBytes(heapBytesMax: number): number {
  const percent = flagValue("max-old-space-size-percentage");
  if (percent > 0) {
    return (percent / 100) * Math.min(totalmem(), process.constrainedMemory() || Infinity);
  }
  const youngMib = 3 * 2 ** Math.ceil(Math.log2(flagValue("max-semi-space-size")));
  return flagValue("max-old-space-size") * mib || heapBytesMax - youngMib * mib;
}

/** Of Node's, as the last mention has it. 0: not given. */
function flagValue(name: string): number {
  const flags = [process.env.NODE_OPTIONS, ...process.execArgv].join(" ").replaceAll("_", "-");
  const last = [...flags.matchAll(new RegExp(`-${name}[= ]"?([\\d.]+)`, "g"))].at(-1);
  return Number(last?.[1] ?? 0);
}

/**
 * Where most objects of a literal have once lived long, as behind a slow sync, V8 makes them old
 * from then on, and only full collections free them.
 */
export function stopPretenuring(): void {
  setFlagsFromString("--no-allocation-site-pretenuring");
}

/**
 * A small Buffer that is kept keeps its whole slab of Node's pool alive, and a client decides which
 * are kept. With Node's 64 KiB each would cost eight times as much.
 */
export function shrinkBufferPool(): void {
  Buffer.poolSize = 8 * 1024;
}

let collect: (() => void) | undefined;

/** A process that does nothing collects nothing. Stops it for two full collections. */
export function collectGarbage(): void {
  setFlagsFromString("--expose-gc");
  collect ??= runInNewContext("gc") as () => void;
  collect();
  // Buffers that the first has found dead may count until the next.
  collect();
}

/** For as long as the process runs. */
export function keepHeapRoom(clock: Clock, heap = processHeap): void {
  let wasTogether = false;
  const look = (bytesBefore: number, lastDelayMs: number): void => {
    const { oldBytes, bufferBytes, limitBytes } = heap.sizes();
    const isTogether = oldBytes + bufferBytes < togetherShareMax * limitBytes;
    if (isTogether !== wasTogether) heap.countTogether(isTogether);
    wasTogether = isTogether;
    const roomBytes = roomBytesMin + (isTogether ? Math.min(bufferBytes, youngBufferBytesMax) : 0);
    heap.growBy(Math.max(roomPercentMin, Math.round((100 * roomBytes) / oldBytes)));
    const isGrowing = oldBytes > bytesBefore * growingFactor;
    const delayMs = isGrowing ? growingLookIntervalMs : Math.min(2 * lastDelayMs, lookIntervalMs);
    clock.schedule(delayMs, () => look(oldBytes, delayMs));
  };
  look(0, lookIntervalMs);
}
