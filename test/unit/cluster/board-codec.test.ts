// The bytes of what nodes say where shards are spread (docs/formats/raft.md).

import { expect, test } from "vitest";
import {
  decodeAskNote,
  decodeBoardNote,
  encodeAskNote,
  encodeBoardNote,
} from "../../../src/cluster/core/board-codec.ts";
import { decodeQuestion, encodeQuestion } from "../../../src/store/far/questions.ts";

const bytesOf = (hex: string): Buffer => Buffer.from(hex.replaceAll(" ", ""), "hex");

test("how a group stands has these bytes, and no part of them reads", () => {
  const configuration = { voters: [1, 2], learners: [4] };
  const standing = {
    group: 7,
    epoch: 1,
    term: 2,
    commit: 300,
    configurationIndex: 9,
    configuration,
  };
  const note = { led: [standing], ready: [[8, 5] as const] };
  const bytes = bytesOf("08 01 07 01 02 ac02 09 02 01 02 01 04 01 08 05");
  expect(encodeBoardNote(note)).toEqual(bytes);
  expect(decodeBoardNote(bytes)).toEqual(note);
  for (const end of bytes.keys()) expect(decodeBoardNote(bytes.subarray(0, end))).toBeUndefined();
});

test("a question for a page has these bytes, and no part of them reads", () => {
  const filters = [{ filter: "#", startUs: 3 }];
  const question = { kind: "page", atUs: 300, afterUs: 5, filters } as const;
  const body = encodeQuestion(question);
  const bytes = bytesOf("20 06 08 02 ac02 05 01 01 23 03");
  expect(encodeAskNote({ kind: "question", id: 6, body })).toEqual(bytes);
  expect(decodeQuestion(decodeAskNote(bytes)!.body)).toEqual(question);
  for (const end of bytes.keys()) expect(decodeAskNote(bytes.subarray(0, end))).toBeUndefined();
  for (const end of body.keys()) expect(() => decodeQuestion(body.subarray(0, end))).toThrow();
});
