// The way out: what is said to a connection in one turn leaves in one write at the end of it.
//
// - `WriteTurn` writes together to those who have something to send; a crowd may take more turns.
// - A connection that is still busy with its last write is left alone until its network has taken
//   it; what collects meanwhile is the outbound buffer, whose bound is kept by the caller of `admits`.
//   So is the bound of all together (outbound-total.ts).
// - A buffer that is full, or finds no room in the total, is written at once if its network takes it.
// - Memory of chunks goes back to the pool only when the network holds nothing of it.
// - A broadcast needs a chunk for each receiver at once. Made anew in every turn they would cost a full
//   collection of the heap each time, so the pool has them for some seconds beyond what it keeps.
// - But a burst of a broadcast leaves at once, where its receiver is likely to get no more:
//   the next receiver has the same chunk, still in the processor's cache, and none waits for the last.
//   So does what is too large to share its write with anything, unless it is put off (`LargeWrites`).
// - Of a large message that many wait for, few have a copy of their own. At QoS 0 it counts once.

import { type ByteConnection, type Cancel, type Clock, PlannedTask } from "../base/index.ts";
import { ChunkPool, OutputBuffer, type Qos, sharedChunkBytesMax } from "../mqtt/index.ts";
import type { BrokerCounters } from "./counters.ts";
import { type Holder, type OutboundTotal, ownBytesMax, type Refusal } from "./outbound-total.ts";

/** Of each size of chunks. */
const keptBytesMax = 4 * 1024 * 1024;
/** 4 KiB for each of 16,000 receivers. */
const surplusBytesMax = 64 * 1024 * 1024;
/** Broadcasts that go on make their chunks anew so often. */
const surplusMs = 10_000;

/** With more connections to write to, a turn is a broadcast. */
const broadcastMin = 256;
/** Below it a write costs far more than its bytes do. */
const burstBytesMin = 1024;
/** Of a crowd's writes below that: 5 to 15 ms. */
export const smallTurnWritesMax = 1024;
/** Enough to keep a fast network busy from turn to turn. */
export const backedUpBytesMin = 256 * 1024;
/** Of large writes that repeat. The system takes a millisecond or two for so much. */
export const largeTurnBytesMax = 4 * 1024 * 1024;
/** What differs between receivers (lengths, id, properties) mostly lies within so many bytes. */
const headBytes = 1024;

export function createChunkPool(): ChunkPool {
  return new ChunkPool(keptBytesMax, surplusBytesMax);
}

/** Packets as a connection's own beginning, and the rest that many have. */
type Split = { readonly head: Buffer; readonly rest: Buffer };

/**
 * Finds the large writes of a turn that repeat (docs/decisions/142-large-broadcasts.md): by their
 * bytes, so it does not matter by which way they came, or whose memory they were in.
 */
class LargeWrites {
  /** Of this turn, since `#rest` was taken. */
  #writtenBytes = 0;
  #rest: Buffer | undefined;

  /** Undefined: they are not known to repeat. Nothing of `bytes` is kept. */
  split(bytes: Buffer): Split | undefined {
    const rest = this.#rest;
    const restStart = bytes.length - (rest?.length ?? 0);
    const mayRepeat = rest !== undefined && restStart > 0 && restStart <= 2 * headBytes;
    if (mayRepeat && rest.equals(bytes.subarray(restStart))) {
      return { head: Buffer.from(bytes.subarray(0, restStart)), rest };
    }
    this.#writtenBytes += bytes.length;
    // So where all differ, few are copied for nothing.
    if (this.#writtenBytes >= largeTurnBytesMax) {
      this.#writtenBytes = 0;
      this.#rest = Buffer.from(bytes.subarray(headBytes));
    }
    return undefined;
  }

  endTurn(): void {
    this.#writtenBytes = 0;
    this.#rest = undefined;
  }
}

export type WriteTurnParts = {
  readonly clock: Clock;
  readonly pool: ChunkPool;
  readonly total: OutboundTotal;
  readonly counters: BrokerCounters;
};

export class WriteTurn {
  readonly pool: ChunkPool;
  readonly total: OutboundTotal;
  readonly counters: BrokerCounters;
  readonly large = new LargeWrites();
  readonly #clock: Clock;
  readonly #nextRun: PlannedTask;
  /** What has to leave before any answer that is said here. */
  readonly #before: (() => void) | undefined;
  #dirty: ConnectionOutput[] = [];
  /** Of a crowd, oldest first: they had little to send, and their turn has not come. */
  #crowd: ConnectionOutput[] = [];
  /** Those that have put something off, in that order. */
  readonly #line = new Set<ConnectionOutput>();
  /** Their clients wait for the line to be empty. */
  readonly #behindLine = new Set<ConnectionOutput>();
  #cancelTrim: Cancel | undefined;

  constructor(parts: WriteTurnParts, before?: () => void) {
    this.#clock = parts.clock;
    this.#nextRun = new PlannedTask(parts.clock, () => this.#run());
    this.pool = parts.pool;
    this.pool.onSurplus = () => {
      this.#cancelTrim ??= this.#clock.schedule(surplusMs, this.#trim);
    };
    this.total = parts.total;
    this.counters = parts.counters;
    this.#before = before;
  }

  get isBroadcast(): boolean {
    return this.#dirty.length > broadcastMin;
  }

  /** Until all who have something to send now have been written to, at most. */
  get turnsLeft(): number {
    return Math.ceil((this.#crowd.length + this.#dirty.length) / smallTurnWritesMax);
  }

  /** Nothing has to leave before an answer. */
  get mayWriteEarly(): boolean {
    return this.#before === undefined;
  }

  /** For who writes outside of the turn's run. */
  clearWay({ buffer }: ConnectionOutput): void {
    if (buffer.pendingBytes > 0) this.#before?.();
  }

  add(output: ConnectionOutput): void {
    this.#dirty.push(output);
    this.#nextRun.plan();
  }

  lineUp(output: ConnectionOutput): void {
    this.#line.add(output);
    this.#nextRun.plan();
  }

  /** False: the line is empty. Else `output` is woken when it is. */
  awaitLine(output: ConnectionOutput): boolean {
    if (this.#line.size > 0) this.#behindLine.add(output);
    return this.#line.size > 0;
  }

  /** Under a flood the line is never empty. */
  forget(output: ConnectionOutput): void {
    this.#behindLine.delete(output);
  }

  /** REQUIRES: the connections have ended. */
  stop(): void {
    this.#cancelTrim?.();
    this.#trim();
    this.total.stop();
  }

  readonly #trim = (): void => {
    this.#cancelTrim = undefined;
    this.pool.trim();
  };

  #run(): void {
    this.#before?.();
    const dirty = this.#dirty;
    this.#dirty = [];
    if (dirty.length > smallTurnWritesMax) this.#crowd = this.#crowd.concat(dirty);
    else for (const output of dirty) output.flush();
    if (this.#crowd.length > 0) this.#serveCrowd();
    this.large.endTurn();
    this.total.endTurn();
    if (this.#line.size > 0) this.#serveLine();
  }

  /** All are looked at, so that nothing piles up for those who wait. */
  #serveCrowd(): void {
    const crowd = this.#crowd;
    this.#crowd = [];
    let smallCount = 0;
    for (const output of crowd) {
      const { pendingBytes } = output.buffer;
      const isSmall = pendingBytes > 0 && pendingBytes < burstBytesMin;
      if (isSmall && ++smallCount > smallTurnWritesMax) this.#crowd.push(output);
      else output.flush();
    }
    if (this.#crowd.length === 0) return;
    this.counters.writeTurnsCut++;
    this.#nextRun.plan();
  }

  #serveLine(): void {
    let writtenBytes = 0;
    for (const output of this.#line) {
      if (writtenBytes >= largeTurnBytesMax) return this.#nextRun.plan();
      this.#line.delete(output);
      writtenBytes += output.takeTurn();
    }
    const waiting = [...this.#behindLine];
    this.#behindLine.clear();
    for (const output of waiting) output.wake();
  }
}

export class ConnectionOutput implements Holder {
  readonly buffer: OutputBuffer;
  isBehind = false;
  countedBytes = 0;
  provenBytes = 0;
  refusal: Refusal = "loses";
  /** Kept by its reading: the broker is why nothing is heard of the client. */
  isUnheard = false;
  /** From its CONNACK on. */
  session: { readonly isReading?: boolean } | undefined;
  readonly #turn: WriteTurn;
  readonly #transport: ByteConnection;
  readonly #bytesMax: number;
  readonly #onRoom: () => void;
  /** Chunks that the network has not taken yet. */
  #lent: Buffer[] | undefined;
  /** Of them, also what has left: they are held until all has. */
  #lentBytes = 0;
  /** Stands before all that is in `buffer`. */
  #putOff: Split | undefined;
  #putOffBytes = 0;
  /** What the total counts once, in the order of writing; the network has the first so many. */
  #shares: Buffer[] | undefined;
  #lentShareCount = 0;
  /** Of the write under way, once `stalledMs` has looked. */
  #progress: { readonly takenBytes: number | undefined; readonly atMs: number } | undefined;
  /** A message above QoS 0 has been put in since its last ack. */
  #owesAck = false;
  /** Once `unackedMs` has looked. */
  #owedSinceMs: number | undefined;
  /** What it holds is let go with its transport. */
  #isClosed = false;
  #refused = false;
  /** Of this turn, and of the last one that had any; a message by itself is one. */
  #runs = 0;
  #runsBefore = 0;

  /** `onRoom`: half of `bytesMax` is free again after `admits` or `isOver` said no. */
  constructor(turn: WriteTurn, transport: ByteConnection, bytesMax: number, onRoom: () => void) {
    this.#turn = turn;
    this.#transport = transport;
    this.#bytesMax = bytesMax;
    this.#onRoom = onRoom;
    this.buffer = new OutputBuffer(turn.pool, turn.add.bind(turn, this));
  }

  get remote(): string {
    return this.#transport.remote;
  }

  get isReading(): boolean {
    return this.session?.isReading === true;
  }

  get takenBytes(): number {
    return this.#transport.takenBytes ?? 0;
  }

  get waitingBytes(): number {
    return this.#putOffBytes + this.buffer.pendingBytes + this.#transport.unsentBytes;
  }

  /**
   * Room for a message of this size? While half is free one is admitted whatever its size, if the
   * total has room: small ones may never leave it empty.
   */
  admits(sizeBytes: number, refusal: Refusal = "loses"): boolean {
    if (!this.#askRoom(sizeBytes, refusal)) return false;
    if (this.#heldBytes() + sizeBytes > ownBytesMax) this.#count(sizeBytes);
    return true;
  }

  /** The same for one that is still to be read, whose room is kept. False: `onRoom` follows. */
  expects(sizeBytes: number): boolean {
    if (!this.#askRoom(sizeBytes, "waits")) return false;
    this.#turn.total.expect(this, this.#heldBytes() + sizeBytes);
    return true;
  }

  #askRoom(sizeBytes: number, refusal: Refusal): boolean {
    // Else what it holds would leave its class, and make room there that the total does not have.
    if (this.countedBytes === 0) this.refusal = refusal;
    // Nothing is refused for what was put off, and of that no more piles up than one turn brings.
    if (this.#putOffBytes > 0 && (sizeBytes > sharedChunkBytesMax || !this.#fits(sizeBytes))) {
      this.#writePutOff();
    }
    const fits = this.#fits(sizeBytes) || (this.#writeEarly() && this.#fits(sizeBytes));
    if ((fits || this.#isHalfFree()) && this.#askTotal(sizeBytes, refusal)) return true;
    this.#refused = true;
    return false;
  }

  #fits(sizeBytes: number): boolean {
    const waiting = this.waitingBytes;
    return waiting === 0 || waiting + sizeBytes <= this.#bytesMax;
  }

  #isHalfFree(): boolean {
    return this.waitingBytes <= this.#bytesMax / 2;
  }

  /** A long turn is not the reader's fault. False: its network is still busy. */
  #writeEarly(): boolean {
    if (this.#transport.unsentBytes > 0 || !this.#turn.mayWriteEarly) return false;
    this.#write();
    return true;
  }

  #askTotal(sizeBytes: number, refusal: Refusal): boolean {
    const fits =
      this.#fitsTotal(sizeBytes, refusal) ||
      (this.buffer.pendingBytes > 0 && this.#writeEarly() && this.#fitsTotal(sizeBytes, refusal));
    if (!fits) this.#turn.total.refuse(this, this.#heldBytes() + sizeBytes);
    return fits;
  }

  #fitsTotal(sizeBytes: number, refusal: Refusal): boolean {
    const wantedBytes = this.#heldBytes() + sizeBytes;
    return wantedBytes <= ownBytesMax || this.#turn.total.admits(this, wantedBytes, refusal);
  }

  #heldBytes(): number {
    return this.#putOffBytes + this.buffer.pendingBytes + this.#lentBytes;
  }

  #count(comingBytes: number): void {
    const sizeBytes = this.#heldBytes() + comingBytes;
    const counts = sizeBytes > ownBytesMax && !this.#isClosed;
    let sharedBytes = 0;
    if (this.#shares !== undefined) for (const rest of this.#shares) sharedBytes += rest.length;
    this.#turn.total.count(this, counts ? sizeBytes : 0, sharedBytes);
  }

  /** What was admitted has not been put in. */
  unused(): void {
    this.#count(0);
  }

  /** For who has no window, and can wait: what is here stands before PINGRESP, and goes with a cut. */
  isBackedUp(): boolean {
    // Not the write under way: with each new one it has a share, whatever else fills the buffer.
    if (this.buffer.pendingBytes < backedUpBytesMin) return false;
    this.#refused = true;
    return true;
  }

  /** Answers have piled up to twice the bound: the peer does not read what it asks for. */
  isOver(): boolean {
    if (this.waitingBytes <= 2 * this.#bytesMax) return false;
    this.#refused = true;
    return true;
  }

  /** Whether large messages of any connection are put off; `onRoom` is called when none is. */
  awaitsLarge(): boolean {
    return this.#turn.awaitLine(this);
  }

  /** A run, or a message, has been put in. Behind other bytes, which may be acks, it waits. */
  took(bytesBefore: number, qos: Qos): void {
    if (qos > 0) this.#owesAck = true;
    const isLone = ++this.#runs === 1 && this.#runsBefore <= 1;
    const bytesMin = isLone && this.#turn.isBroadcast ? burstBytesMin : sharedChunkBytesMax;
    const { pendingBytes } = this.buffer;
    if (pendingBytes < bytesMin) return;
    if (bytesBefore > 0) return this.#shareLarge(this.waitingBytes - bytesBefore, qos);
    if (pendingBytes <= sharedChunkBytesMax || !this.#putOffLarge(pendingBytes, qos)) this.#write();
  }

  /** Behind a busy network a copy may wait long, and after a cut again for a full collection. */
  #shareLarge(sizeBytes: number, qos: Qos): void {
    if (sizeBytes <= sharedChunkBytesMax || this.#transport.unsentBytes === 0) return;
    const parts = this.#turn.large.split(this.buffer.lastBytes);
    if (parts === undefined) return;
    this.#turn.pool.release(this.buffer.replaceLast([parts.head, parts.rest]));
    this.#share(parts.rest, qos);
  }

  /**
   * Not what can wait, so that a fleet gets it in turns; nor where the transport will make a copy,
   * for which nobody asks for room.
   */
  #share(rest: Buffer, qos: Qos): void {
    if (qos > 0 || this.#isClosed || this.#transport.writesInPlace !== true) return;
    if (!this.#turn.total.share(rest)) return;
    this.#shares ??= [];
    this.#shares.push(rest);
    this.#count(0);
  }

  /** The first `count` of them. */
  #unshare(count: number): void {
    this.#lentShareCount = 0;
    if (this.#shares === undefined) return;
    for (const rest of this.#shares.splice(0, count)) this.#turn.total.unshare(rest);
  }

  /** REQUIRES: nothing else waits, so it is one chunk. */
  #putOffLarge(sizeBytes: number, qos: Qos): boolean {
    const turn = this.#turn;
    if (this.#isClosed) return false;
    this.#putOff = turn.large.split(this.buffer.lastBytes);
    if (this.#putOff === undefined) return false;
    this.#putOffBytes = sizeBytes;
    this.buffer.drain((_bytes, chunk) => turn.pool.release(chunk));
    this.#share(this.#putOff.rest, qos);
    // In the line others would be refused for it.
    if (turn.total.isCrowded) this.#write();
    else turn.lineUp(this);
    return true;
  }

  /** It is the first in the line. Returns how many bytes it had put off. */
  takeTurn(): number {
    const sizeBytes = this.#putOffBytes;
    // Of one that is busy the buffer leaves with the network's drain.
    if (this.#transport.unsentBytes === 0) this.#write();
    else this.#writePutOff();
    this.#wakeForRoom();
    return sizeBytes;
  }

  #writePutOff(): void {
    if (this.#putOff === undefined) return;
    const { head, rest } = this.#putOff;
    const sizeBytes = this.#putOffBytes;
    this.#putOff = undefined;
    this.#putOffBytes = 0;
    this.#turn.counters.bytesSent += sizeBytes;
    this.#transport.write(head);
    this.#transport.write(rest);
    this.#lentBytes += sizeBytes;
    this.#wrote();
  }

  flush(): void {
    if (this.#runs > 0) this.#runsBefore = this.#runs;
    this.#runs = 0;
    // It stands in the line, and writes when its turn comes.
    if (this.#putOff !== undefined) return;
    // Not by the write alone: over TLS none is finished before the next turn.
    this.isBehind = this.#transport.unsentBytes > 0;
    if (this.isBehind) this.#count(0);
    else this.#write();
    this.#wakeForRoom();
  }

  #wakeForRoom(): void {
    // Those who have waited come before its own next message.
    this.#turn.total.wakeWaiting();
    if (this.#refused && this.#isHalfFree()) this.wake();
  }

  stalledMs(nowMs: number): number {
    const { unsentBytes, takenBytes } = this.#transport;
    if (unsentBytes === 0) return 0;
    if (this.#progress === undefined || this.#progress.takenBytes !== takenBytes) {
      this.#progress = { takenBytes, atMs: nowMs };
    }
    return nowMs - this.#progress.atMs;
  }

  unackedMs(nowMs: number): number {
    if (!this.#owesAck) return 0;
    if (this.#owedSinceMs === undefined || this.isUnheard) this.#owedSinceMs = nowMs;
    return nowMs - this.#owedSinceMs;
  }

  /** Whichever message: the client reads. */
  acked(): void {
    this.#owesAck = false;
    this.#owedSinceMs = undefined;
  }

  wake(): void {
    this.#refused = false;
    this.#onRoom();
  }

  cut(): void {
    this.#transport.destroy();
    this.#close();
  }

  /** The transport has gone. */
  closed(): void {
    this.#close();
    this.#turn.total.wakeWaiting();
  }

  #close(): void {
    this.#isClosed = true;
    this.#unshare(Infinity);
    this.#turn.forget(this);
    this.#turn.total.forget(this);
  }

  /** The network has taken everything. */
  drained(): void {
    this.#reclaim();
    this.#turn.clearWay(this);
    this.flush();
  }

  /** The last write; what was lent to the network is its own now. */
  finish(): void {
    this.#turn.clearWay(this);
    this.#writePutOff();
    this.buffer.drain((bytes) => {
      this.#turn.counters.bytesSent += bytes.length;
      this.#transport.write(bytes);
      this.#lentBytes += bytes.length;
    });
    this.#lent = undefined;
    this.#wrote();
    this.#transport.end();
  }

  #write(): void {
    this.#writePutOff();
    this.buffer.drain((bytes, chunk) => {
      this.#turn.counters.bytesSent += bytes.length;
      this.#transport.write(bytes);
      // A share stays in its count for as long as the total takes it off.
      const isFree = this.#transport.unsentBytes === 0 && this.#shares?.includes(bytes) !== true;
      if (isFree) return this.#turn.pool.release(chunk);
      this.#lent ??= [];
      this.#lent.push(chunk);
      this.#lentBytes += bytes.length;
    });
    this.#wrote();
  }

  #wrote(): void {
    this.#lentShareCount = this.#shares?.length ?? 0;
    if (this.#transport.unsentBytes === 0) this.#reclaim();
    this.#count(0);
  }

  #reclaim(): void {
    this.#lentBytes = 0;
    this.#unshare(this.#lentShareCount);
    this.#progress = undefined;
    if (this.#lent === undefined) return;
    for (const chunk of this.#lent) this.#turn.pool.release(chunk);
    this.#lent = undefined;
  }
}
