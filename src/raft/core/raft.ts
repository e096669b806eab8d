// The face of the core: one Raft node as a synchronous, deterministic machine. Ticks, messages and
// requests go in; `ready` hands out what to store, send and apply; `advance` reports it done.
// (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm"; Ongaro's thesis.)
//
// Keeps: nothing happens outside a call; equal inputs and draws give equal outputs.
// Leaves to the host: clocks, disks, sockets, the contents of snapshots, who may connect.

import { assert, type Random, unreachable } from "../../base/index.ts";
import { isDoubting, isHeldByDoubt } from "./doubt.ts";
import {
  campaign,
  campaignForLeader,
  onVoteRequest,
  onVoteResponse,
  refuseVote,
  sticksToLeader,
} from "./election.ts";
import { answerDeposed, onAppend, onHeartbeat, onSnapshot, rewriteTail } from "./follower.ts";
import { propose, proposeMembership, tickLeader, transfer } from "./leader.ts";
import { becomeProbe, createProgress, type Progress } from "./progress.ts";
import { onReadRequest, onReadResponse, readIndex } from "./reads.ts";
import { noteProgress, takeReady } from "./ready.ts";
import { lacksOf, onAppendResponse, onHeartbeatResponse, sendStored } from "./replication.ts";
import { becomeFollower } from "./roles.ts";
import { createState, isPeer, mayCampaign, type RaftState, refused } from "./state.ts";
import {
  type Accepted,
  type Command,
  type Configuration,
  type Entry,
  type EntryLimits,
  type Lack,
  type MembershipChange,
  type Message,
  type NodeId,
  noNode,
  type PeerStatus,
  type Progressed,
  type Proposed,
  type RaftBoot,
  type RaftSettings,
  type RaftStatus,
  type Ready,
  type Refused,
  type Role,
  type SnapshotMeta,
} from "./types.ts";

export class Raft {
  readonly #state: RaftState;

  /**
   * Wakes a node up as a follower.
   * REQUIRES: `boot` is what an earlier incarnation made durable, or an agreed first configuration.
   */
  constructor(id: NodeId, settings: RaftSettings, random: Pick<Random, "below">, boot: RaftBoot) {
    assert(Number.isSafeInteger(id) && id > noNode, `node id ${id} is not a positive integer`);
    this.#state = createState(id, settings, random, boot);
  }

  /** One unit of time has passed. */
  tick(): void {
    const state = this.#state;
    if (state.role === "leader") {
      tickLeader(state);
      return;
    }
    state.electionElapsed++;
    if (state.electionElapsed < state.electionTimeout || !mayCampaign(state)) return;
    state.electionElapsed = 0;
    campaign(state);
  }

  /** Takes a message of another member. Old, foreign and repeated ones do no harm. */
  step(message: Message): void {
    const state = this.#state;
    if (message.to !== state.id || message.from === state.id) return;
    if (message.term < state.term) {
      this.#answerPast(message);
      return;
    }
    if (message.term > state.term && !this.#enterTerm(message)) return;
    this.#handle(message);
  }

  /** Stands for election, with a pre-vote if the settings say so. */
  campaign(): Accepted | Refused {
    return campaign(this.#state);
  }

  /**
   * The host has a sign that waiting is in vain: of the fixed part of the election timeout a quarter is
   * left, or two heartbeats. The drawn part stays, and a word of a leader begins all of it anew.
   */
  hasten(): void {
    const state = this.#state;
    if (state.role === "leader") return;
    const { electionTicks, heartbeatTicks } = state.settings;
    const leftTicks = Math.max(Math.ceil(electionTicks / 4), 2 * heartbeatTicks);
    state.electionElapsed = Math.max(state.electionElapsed, electionTicks - leftTicks);
  }

  /** Appends commands, all or none; returns the position of the last. */
  propose(commands: readonly Command[]): Proposed | Refused {
    return propose(this.#state, commands);
  }

  proposeMembership(change: MembershipChange): Proposed | Refused {
    return proposeMembership(this.#state, change);
  }

  /** Hands leadership over; gives up after one election timeout. */
  transfer(to: NodeId): Accepted | Refused {
    return transfer(this.#state, to);
  }

  /** Asks for a `ReadState` with this context. */
  readIndex(context: string): Accepted | Refused {
    return readIndex(this.#state, context);
  }

  /** What is to be done now; undefined if nothing. */
  ready(): Ready | undefined {
    return takeReady(this.#state);
  }

  /** Reports what became durable and what was applied. */
  advance(progressed: Progressed): void {
    noteProgress(this.#state, progressed);
  }

  /** Leaves office, for a host that cannot serve: a disk that hangs, a shutdown. */
  stepDown(): void {
    const state = this.#state;
    if (state.role === "leader") becomeFollower(state, state.term);
  }

  /**
   * A node whose log lost entries it had acknowledged takes what the leader sends and acknowledges
   * that, but gives no vote and does not campaign: a candidate that lacks what was lost might win
   * by it. Over once a `ReadState` asked for after the loss is applied. The host persists the mark,
   * sees to it that messages from before the loss are dropped, and has all others `resetPeer`.
   */
  setRepairing(repairing: boolean): void {
    if (repairing) this.stepDown();
    this.#state.repairing = repairing;
  }

  /** Takes the end of its log that was cut for one that was never acknowledged: see doubt.ts. */
  dropDoubt(): void {
    this.#state.doubt = undefined;
  }

  /** The peer's log lost entries it had acknowledged: forgets what is known of it. */
  resetPeer(node: NodeId): void {
    const { peers, log } = this.#state;
    const known = peers.get(node);
    if (known === undefined) return;
    const peer = createProgress(node, log.lastIndex + 1);
    peer.active = known.active;
    peers.set(node, peer);
  }

  /**
   * The host holds a durable snapshot at `index`; the log up to there may be cut with `compact`.
   * Returns what the snapshot must be stored with.
   */
  takeSnapshot(index: number): SnapshotMeta | Refused {
    const state = this.#state;
    const meta = this.snapshotMeta(index);
    if (meta === undefined) return refused(state, "bad_index");
    state.snapshot = meta;
    return meta;
  }

  /** What a snapshot at `index` is stored with; undefined where none can be taken. */
  snapshotMeta(index: number): SnapshotMeta | undefined {
    const { log, snapshot, configurations } = this.#state;
    const term = log.termAt(index);
    if (term === undefined || index > log.applied || index <= snapshot.index) return undefined;
    const { configuration, index: configurationIndex } = configurations.at(index);
    return { index, term, configuration, configurationIndex };
  }

  /** Cuts the log up to `index`, at most up to the latest snapshot. */
  compact(index: number): Accepted | Refused {
    const { log, configurations, snapshot } = this.#state;
    if (index <= log.startIndex || index > snapshot.index) return refused(this.#state, "bad_index");
    log.compactTo(index);
    configurations.compactTo(index);
    return { accepted: true };
  }

  /**
   * While a snapshot at `committedIndex` is on its way: what cannot be cut, since it is not known to
   * be committed, is in the next ready again, where that is safe and no more than `bytesMax`.
   */
  rewriteTail(committedIndex: number, bytesMax: number): void {
    rewriteTail(this.#state, committedIndex, bytesMax);
  }

  /**
   * Entries that are applied and durable leave memory. A leader keeps the newest that a peer lacks,
   * within `limits`. A host that calls this answers `lacks` with `sendStored`.
   */
  unload(limits: EntryLimits): void {
    const { log, peers } = this.#state;
    let neededAbove = log.lastIndex;
    for (const { match } of peers.values()) neededAbove = Math.min(neededAbove, match);
    log.unload(neededAbove, limits);
  }

  /** What the host is to read from its disk. */
  lacks(): Lack[] {
    return lacksOf(this.#state);
  }

  /** Answers a `Lack`, or its beginning. REQUIRES: no gap, and the terms that `termAt` gives. */
  sendStored(node: NodeId, entries: readonly Entry[]): void {
    const peer = this.#state.peers.get(node);
    if (peer) sendStored(this.#state, peer, entries);
  }

  /** Undefined below the cut and above the end. */
  termAt(index: number): number | undefined {
    return this.#state.log.termAt(index);
  }

  /** A snapshot on its way to a peer moves: waits for it anew. */
  noteSnapshotProgress(node: NodeId): void {
    const peer = this.#state.peers.get(node);
    if (peer) peer.snapshotElapsed = 0;
  }

  /** A snapshot did not arrive, or a connection broke: looks anew where the logs agree. */
  noteUnreachable(node: NodeId): void {
    const peer = this.#state.peers.get(node);
    // A probe keeps its place: `match` is 0 until one is accepted.
    if (peer) becomeProbe(peer, peer.state === "probe" ? peer.next : peer.match + 1);
  }

  get role(): Role {
    return this.#state.role;
  }

  get term(): number {
    return this.#state.term;
  }

  /** `noNode` if unknown. */
  get leader(): NodeId {
    return this.#state.leader;
  }

  get commit(): number {
    return this.#state.log.commit;
  }

  /** Last index cut from the log. */
  get startIndex(): number {
    return this.#state.log.startIndex;
  }

  get lastIndex(): number {
    return this.#state.log.lastIndex;
  }

  /** Highest index durable here. */
  get persisted(): number {
    return this.#state.log.persisted;
  }

  /** Whether the group may be without a leader only for the doubt of this node. */
  get isHeldByDoubt(): boolean {
    return isHeldByDoubt(this.#state);
  }

  /** Whom leadership is being handed to; `noNode` if nobody. */
  get transferTo(): NodeId {
    return this.#state.transfer?.to ?? noNode;
  }

  /** The newest in the log: in force whether committed or not. */
  get configuration(): Configuration {
    return this.#state.configurations.newest;
  }

  /** The entries in memory, for tools and tests. */
  entries(): readonly Entry[] {
    return this.#state.log.tail(this.#state.log.startIndex + 1);
  }

  status(): RaftStatus {
    const state = this.#state;
    const { log, configurations } = state;
    return {
      id: state.id,
      role: state.role,
      term: state.term,
      leader: state.leader,
      vote: state.vote,
      commit: log.commit,
      applied: log.applied,
      lastIndex: log.lastIndex,
      lastTerm: log.lastTerm,
      persisted: log.persisted,
      startIndex: log.startIndex,
      configuration: configurations.newest,
      configurationIndex: configurations.newestIndex,
      transferTo: this.transferTo,
      repairing: state.repairing,
      doubting: isDoubting(state),
      uncommittedBytes: state.uncommittedBytes,
      readsWaiting: state.reads.length,
      peers: [...state.peers.values()].map(peerStatus),
    };
  }

  // Whether the message is to be handled after what its later term meant for us.
  #enterTerm(message: Message): boolean {
    const state = this.#state;
    switch (message.type) {
      case "vote":
      case "pre-vote":
        if (!message.transfer && sticksToLeader(state, message.from)) return false;
        if (message.type === "vote") becomeFollower(state, message.term);
        return true;
      case "append":
      case "heartbeat":
      case "snapshot":
      case "timeout-now":
        becomeFollower(state, message.term);
        return true;
      default:
        // A grant names a term that has not begun. Answers of a node we removed change nothing:
        // it would depose us for ever.
        if (message.type === "pre-vote-resp" && message.granted) return true;
        if (!isPeer(state, message.from)) return false;
        becomeFollower(state, message.term);
        return true;
    }
  }

  #answerPast(message: Message): void {
    const state = this.#state;
    switch (message.type) {
      case "vote":
      case "pre-vote":
        refuseVote(state, message);
        break;
      case "append":
      case "heartbeat":
      case "snapshot":
        answerDeposed(state, message.from);
        break;
      default:
        break;
    }
  }

  #handle(message: Message): void {
    const state = this.#state;
    const leads = state.role === "leader";
    switch (message.type) {
      case "vote":
      case "pre-vote":
        onVoteRequest(state, message);
        break;
      case "vote-resp":
      case "pre-vote-resp":
        onVoteResponse(state, message);
        break;
      // Two leaders in a term cannot be; a forged message must not unseat the one we are.
      case "append":
        if (!leads) onAppend(state, message);
        break;
      case "heartbeat":
        if (!leads) onHeartbeat(state, message);
        break;
      case "snapshot":
        if (!leads) onSnapshot(state, message);
        break;
      case "append-resp":
        if (leads) onAppendResponse(state, message);
        break;
      case "heartbeat-resp":
        if (leads) onHeartbeatResponse(state, message);
        break;
      case "timeout-now":
        campaignForLeader(state);
        break;
      case "read-index":
        onReadRequest(state, message);
        break;
      case "read-index-resp":
        onReadResponse(state, message);
        break;
      default:
        unreachable(message);
    }
  }
}

function peerStatus(peer: Progress): PeerStatus {
  const { node, state, match, next, active, wasActive, flightBytes: inflightBytes } = peer;
  const { length: inflightMessages } = peer.flights;
  return { node, state, match, next, active, wasActive, inflightMessages, inflightBytes };
}
