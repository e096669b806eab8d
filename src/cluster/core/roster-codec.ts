// The roster's bytes: its commands in the log, its state in snapshots, and what nodes say to each
// other about it (docs/formats/raft.md). One roster has one encoding, so equal bytes are equal state.

import { ByteReader, ByteWriter, isCodedError, type ListenAddress } from "../../base/index.ts";
import { movesMax } from "./moves.ts";
import type {
  Move,
  NewSite,
  Roster,
  RosterAnswer,
  RosterCommand,
  Site,
  SiteState,
} from "./roster.ts";
import {
  emptyRoster,
  moveCauses,
  moveStates,
  moveVerbs,
  placementsMax,
  replicasMax,
  sitesMax,
} from "./roster.ts";
import { type Spoken, versionOf } from "./versions.ts";

/** Of the layout of commands, and of the group's entries and snapshots as Raft sees them. */
export const rosterVersion = 1;

const kinds: readonly RosterCommand["kind"][] = [
  ...(["found", "join", "moved", "replicas", "place", "unplace"] as const),
  ...(["activate", "evacuate", "stay", "leave", "forget", "raise"] as const),
  ...(["spread", "steer"] as const),
];
const states: readonly SiteState[] = ["joining", "active", "evacuating", "left"];
const spreads: readonly Roster["spread"][] = ["never", "on", "off"];

export function encodeCommand(command: RosterCommand): Buffer {
  const first = command.kind === "found" ? command.version : rosterVersion;
  const writer = new ByteWriter().u8(first).u8(kinds.indexOf(command.kind));
  switch (command.kind) {
    case "found":
      writer.string(command.cluster).varint(command.replicas).varint(command.sites.length);
      for (const site of command.sites) writeSite(writer.varint(site.node), site);
      break;
    case "join":
      writeSite(writer, command.site);
      break;
    case "moved":
      writeAddress(writer.varint(command.node), command.address);
      writer.string(command.zone);
      break;
    case "raise":
      writeNumbers(writer.u8(command.version), command.nodes);
      break;
    case "replicas":
      writer.varint(command.count);
      break;
    case "spread":
      writer.varint(command.count).u8(Number(command.isSpread));
      break;
    case "steer":
      writer.varint(command.move).u8(moveVerbs.indexOf(command.verb)).varint(command.value);
      break;
    case "place":
      writeNumbers(writer.varint(command.shard), command.nodes);
      break;
    case "unplace":
      writer.varint(command.shard);
      break;
    default:
      writer.varint(command.node);
  }
  return writer.finish();
}

/** Undefined when the bytes are no command that this release knows. */
export function decodeCommand(bytes: Uint8Array): RosterCommand | undefined {
  return whole(bytes, (reader) => {
    const [version, kind] = [reader.u8(), kinds[reader.u8()]];
    if (kind === "found") return version === 0 ? undefined : readFound(reader, version);
    return version === rosterVersion ? readCommand(reader, kind) : undefined;
  });
}

/** The whole state, in the order of numbers. */
export function encodeRoster(roster: Roster): Buffer {
  const { cluster, version, replicas, sites, placements, spread, moves } = roster;
  const writer = new ByteWriter(1_024)
    .u8(Math.max(version, rosterVersion))
    .string(cluster)
    .varint(replicas);
  writer.varint(sites.size);
  for (const site of [...sites.values()].sort((one, other) => one.node - other.node)) {
    writer.varint(site.node).u8(states.indexOf(site.state)).varint(site.addressNumber);
    writeSite(writer, site);
  }
  writer.varint(placements.size);
  for (const [shard, nodes] of [...placements].sort(([one], [other]) => one - other)) {
    writeNumbers(writer.varint(shard), nodes);
  }
  if (version < versionOf.placement) return writer.finish();
  writer.u8(spreads.indexOf(spread)).varint(moves.length);
  for (const move of moves) writeMove(writer, move);
  return writer.finish();
}

/** What a release must speak to read the rest of an encoded roster. */
export function versionOfRoster(bytes: Uint8Array): number {
  return bytes[0] ?? 0;
}

/** REQUIRES: this release speaks `versionOfRoster`. */
export function decodeRoster(bytes: Uint8Array): Roster | undefined {
  return whole(bytes, (reader) => {
    const first = reader.u8();
    if (first === 0) return undefined;
    const [cluster, replicas] = [reader.string(), reader.varint()];
    const sites = readList(reader, sitesMax, (): Site => {
      const node = reader.varint();
      const state = states[reader.u8()] ?? "left";
      return { node, state, addressNumber: reader.varint(), ...readSite(reader) };
    });
    const placements = readList(reader, placementsMax, (): [number, number[]] => {
      const shard = reader.varint();
      return [shard, readList(reader, replicasMax, () => reader.varint())];
    });
    const byNode = new Map(sites.map((site) => [site.node, site]));
    const version = cluster === "" ? 0 : first;
    const facts = { cluster, version, replicas, sites: byNode, placements: new Map(placements) };
    if (version < versionOf.placement) return { ...emptyRoster, ...facts };
    const spread = spreads[reader.u8()];
    return (
      spread && { ...facts, spread, moves: readList(reader, movesMax, () => readMove(reader)) }
    );
  });
}

/** What a node is: members of one cluster are of one kind. */
export type NodeKind = "mqtt" | "store";
const nodeKinds: readonly (NodeKind | undefined)[] = [undefined, "mqtt", "store"];

/** What nodes say to each other: a command for the leader, its answer, the time, kind and versions. */
export type RosterNote =
  /** Of the system, or the one that the node goes by. 0 asks for it. */
  | { readonly kind: "clock" | "agreed"; readonly id: number; readonly wallUs: number }
  /** Undefined asks for it. */
  | { readonly kind: "serves"; readonly id: number; readonly what: NodeKind | undefined }
  /** Undefined asks for it. */
  | { readonly kind: "speaks"; readonly id: number; readonly spoken: Spoken | undefined }
  /** Undefined asks for it. */
  | { readonly kind: "ready"; readonly id: number; readonly isReady: boolean | undefined }
  /** Said unasked, again and again, by a node that stops. */
  | { readonly kind: "drains"; readonly id: number }
  /** Undefined asks for them. */
  | { readonly kind: "leads"; readonly id: number; readonly groups: readonly number[] | undefined }
  | { readonly kind: "ask"; readonly id: number; readonly command: RosterCommand }
  | { readonly kind: "answer"; readonly id: number; readonly answer: RosterAnswer };

const readiness = [undefined, false, true] as const;

export function encodeRosterNote(note: RosterNote): Buffer {
  if (note.kind === "ask") {
    const writer = new ByteWriter().u8(1).varint(note.id);
    return writer.bytes(encodeCommand(note.command)).finish();
  }
  if ("wallUs" in note) {
    return new ByteWriter()
      .u8(note.kind === "clock" ? 4 : 10)
      .varint(note.id)
      .varint(note.wallUs)
      .finish();
  }
  if (note.kind === "serves") {
    return new ByteWriter().u8(5).varint(note.id).u8(nodeKinds.indexOf(note.what)).finish();
  }
  if (note.kind === "speaks") {
    const { min = 0, max = 0, inForce = 0 } = note.spoken ?? {};
    return new ByteWriter().u8(6).varint(note.id).u8(min).u8(max).u8(inForce).finish();
  }
  if (note.kind === "ready") {
    return new ByteWriter().u8(9).varint(note.id).u8(readiness.indexOf(note.isReady)).finish();
  }
  if (note.kind === "drains") return new ByteWriter().u8(11).varint(note.id).finish();
  if (note.kind === "leads") {
    const writer = new ByteWriter().u8(note.groups === undefined ? 12 : 13).varint(note.id);
    if (note.groups !== undefined) writeNumbers(writer, note.groups);
    return writer.finish();
  }
  const { answer, id } = note;
  const writer = new ByteWriter().u8(answer.ok ? 2 : 3).varint(id);
  return (answer.ok ? writer.varint(answer.node ?? 0) : writer.string(answer.reason)).finish();
}

export function decodeRosterNote(bytes: Uint8Array): RosterNote | undefined {
  return whole(bytes, (reader): RosterNote | undefined => {
    const kind = reader.u8();
    const id = reader.varint();
    if (kind === 1) {
      const command = decodeCommand(reader.bytes());
      return command && { kind: "ask", id, command };
    }
    if (kind === 4) return { kind: "clock", id, wallUs: reader.varint() };
    if (kind === 10) return { kind: "agreed", id, wallUs: reader.varint() };
    if (kind === 5) return { kind: "serves", id, what: nodeKinds[reader.u8()] };
    if (kind === 6) return { kind: "speaks", id, spoken: readSpoken(reader) };
    if (kind === 9) return { kind: "ready", id, isReady: readiness[reader.u8()] };
    if (kind === 11) return { kind: "drains", id };
    if (kind === 12) return { kind: "leads", id, groups: undefined };
    if (kind === 13) {
      return { kind: "leads", id, groups: readList(reader, placementsMax, () => reader.varint()) };
    }
    if (kind === 3) return { kind: "answer", id, answer: { ok: false, reason: reader.string() } };
    if (kind !== 2) return undefined;
    const node = reader.varint();
    return { kind: "answer", id, answer: node === 0 ? { ok: true } : { ok: true, node } };
  });
}

function readSpoken(reader: ByteReader): Spoken | undefined {
  const [min, max, inForce] = [reader.u8(), reader.u8(), reader.u8()];
  return max === 0 ? undefined : { min, max, inForce };
}

function readFound(reader: ByteReader, version: number): RosterCommand {
  const [cluster, replicas] = [reader.string(), reader.varint()];
  const sites = readList(reader, sitesMax, () => {
    return { node: reader.varint(), ...readSite(reader) };
  });
  return { kind: "found", cluster, version, replicas, sites };
}

function readCommand(
  reader: ByteReader,
  kind: Exclude<RosterCommand["kind"], "found"> | undefined,
): RosterCommand | undefined {
  switch (kind) {
    case undefined:
      return undefined;
    case "raise": {
      const version = reader.u8();
      return { kind, version, nodes: readList(reader, sitesMax, () => reader.varint()) };
    }
    case "join":
      return { kind, site: readSite(reader) };
    case "moved":
      return {
        kind,
        node: reader.varint(),
        address: readAddress(reader),
        zone: reader.string(),
      };
    case "replicas":
      return { kind, count: reader.varint() };
    case "spread":
      return { kind, count: reader.varint(), isSpread: reader.u8() === 1 };
    case "steer": {
      const [move, verb] = [reader.varint(), moveVerbs[reader.u8()]];
      return verb && { kind, move, verb, value: reader.varint() };
    }
    case "place": {
      const shard = reader.varint();
      return { kind, shard, nodes: readList(reader, sitesMax, () => reader.varint()) };
    }
    case "unplace":
      return { kind, shard: reader.varint() };
    default:
      return { kind, node: reader.varint() };
  }
}

function writeMove(writer: ByteWriter, move: Move): void {
  const { number, cause, node, state, startedMs, endedMs, before } = move;
  writer.varint(number).u8(moveCauses.indexOf(cause)).varint(node).u8(moveStates.indexOf(state));
  writeNumbers(
    writer.varint(startedMs).varint(endedMs).varint(move.bytesPerSecondMax),
    move.shards,
  );
  writer.varint(before.replicas).u8(Number(before.isSpread)).string(before.zone);
}

function readMove(reader: ByteReader): Move {
  return {
    number: reader.varint(),
    cause: moveCauses[reader.u8()] ?? "forget",
    node: reader.varint(),
    state: moveStates[reader.u8()] ?? "done",
    startedMs: reader.varint(),
    endedMs: reader.varint(),
    bytesPerSecondMax: reader.varint(),
    shards: readList(reader, placementsMax, () => reader.varint()),
    before: { replicas: reader.varint(), isSpread: reader.u8() === 1, zone: reader.string() },
  };
}

function writeSite(writer: ByteWriter, { siteId, diskId, name, address, zone }: NewSite): void {
  writer.raw(Buffer.from(siteId, "hex")).raw(Buffer.from(diskId, "hex")).string(name);
  writeAddress(writer, address);
  writer.string(zone);
}

function readSite(reader: ByteReader): NewSite {
  const [siteId, diskId] = [readId(reader), readId(reader)];
  const [name, address, zone] = [reader.string(), readAddress(reader), reader.string()];
  return { siteId, diskId, name, address, zone };
}

function writeAddress(writer: ByteWriter, address: ListenAddress): void {
  if ("path" in address) writer.u8(1).string(address.path);
  else writer.u8(0).string(address.host).u16(address.port);
}

function readAddress(reader: ByteReader): ListenAddress {
  const isPath = reader.u8() === 1;
  const place = reader.string();
  return isPath ? { path: place } : { host: place, port: reader.u16() };
}

function readId(reader: ByteReader): string {
  return reader.raw(16).toString("hex");
}

export function writeNumbers(writer: ByteWriter, numbers: readonly number[]): void {
  writer.varint(numbers.length);
  for (const number of numbers) writer.varint(number);
}

/** A longer one reads as an empty list, and what follows as what it is not. */
export function readList<T>(reader: ByteReader, countMax: number, read: () => T): T[] {
  const count = reader.varint();
  return count > countMax ? [] : Array.from({ length: count }, read);
}

export function whole<T>(
  bytes: Uint8Array,
  read: (reader: ByteReader) => T | undefined,
): T | undefined {
  try {
    const reader = new ByteReader(bytes);
    const value = read(reader);
    return reader.remaining === 0 ? value : undefined;
  } catch (error) {
    if (isCodedError(error) && error.kind === "corrupt") return undefined;
    throw error;
  }
}
