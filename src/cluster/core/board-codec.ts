// What nodes of a cluster whose shards are spread say about them (docs/formats/raft.md): how groups
// stand, to those that have no vote in them; and questions to replicas, with their answers.

import { type ByteReader, ByteWriter } from "../../base/index.ts";
import type { Configuration, NodeId } from "../../raft/index.ts";
import { placementsMax, sitesMax } from "./roster.ts";
import { readList, whole, writeNumbers } from "./roster-codec.ts";

/** A group as its leader has it. */
export type Standing = {
  readonly group: number;
  readonly epoch: number;
  readonly term: number;
  readonly commit: number;
  readonly configurationIndex: number;
  readonly configuration: Configuration;
};

export type BoardNote = {
  /** Groups that the sender leads. */
  readonly led: readonly Standing[];
  /** Groups in which the sender is a learner that could vote, as of this configuration. */
  readonly ready: ReadonlyArray<readonly [group: number, configurationIndex: number]>;
};

/** Among the notes of the roster's group. */
const boardNote = 8;

export function isBoardNote(bytes: Uint8Array): boolean {
  return bytes[0] === boardNote;
}

export function encodeBoardNote({ led, ready }: BoardNote): Buffer {
  const writer = new ByteWriter().u8(boardNote).varint(led.length);
  for (const { group, epoch, term, commit, configurationIndex, configuration } of led) {
    writer.varint(group).varint(epoch).varint(term).varint(commit).varint(configurationIndex);
    writeNumbers(writer, configuration.voters);
    writeNumbers(writer, configuration.learners);
  }
  writer.varint(ready.length);
  for (const [group, index] of ready) writer.varint(group).varint(index);
  return writer.finish();
}

export function decodeBoardNote(bytes: Uint8Array): BoardNote | undefined {
  return whole(bytes, (reader) => {
    if (reader.u8() !== boardNote) return undefined;
    const led = readList(reader, placementsMax, () => readStanding(reader));
    const pair = () => [reader.varint(), reader.varint()] as const;
    return { led, ready: readList(reader, placementsMax, pair) };
  });
}

function readStanding(reader: ByteReader): Standing {
  const nodes = (): NodeId[] => readList(reader, sitesMax, () => reader.varint());
  const place = { group: reader.varint(), epoch: reader.varint(), term: reader.varint() };
  const indexes = { commit: reader.varint(), configurationIndex: reader.varint() };
  return { ...place, ...indexes, configuration: { voters: nodes(), learners: nodes() } };
}

/** Among the notes of a shard's group, above those of copies. */
const askKinds = ["question", "answer", "working", "refused"] as const;
const firstAskKind = 32;

/** `body`: of a question and an answer, as the store has them. */
export type AskNote = {
  readonly kind: (typeof askKinds)[number];
  readonly id: number;
  readonly body: Uint8Array;
};

export function isAskNote(bytes: Uint8Array): boolean {
  return askKinds[(bytes[0] ?? 0) - firstAskKind] !== undefined;
}

export function encodeAskNote({ kind, id, body }: AskNote): Buffer {
  const writer = new ByteWriter(body.length + 32).u8(firstAskKind + askKinds.indexOf(kind));
  return writer.varint(id).bytes(body).finish();
}

export function decodeAskNote(bytes: Uint8Array): AskNote | undefined {
  return whole(bytes, (reader) => {
    const kind = askKinds[reader.u8() - firstAskKind];
    return kind && { kind, id: reader.varint(), body: reader.bytes() };
  });
}
