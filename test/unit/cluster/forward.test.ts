// Writes on their way to a leader that comes, goes, loses messages and answers late.

import { describe, expect, test, vi } from "vitest";
import { type CodedError, SeededRandom } from "../../../src/base/index.ts";
import {
  decodeForward,
  encodeForward,
  type ForwardMessage,
  type Verdict,
} from "../../../src/cluster/core/forward-codec.ts";
import { defaultForwardSettings, ForwardQueue } from "../../../src/cluster/core/forward-queue.ts";
import { errorOf, refusals, type ShardRequest, storeErrors } from "../../../src/store/index.ts";
import { refusalOf } from "../../../src/store/verdict.ts";
import { appendRequest } from "../../support/store-calls.ts";

function request(value: string): ShardRequest & { kind: "append" } {
  return { kind: "append", request: appendRequest("t/1", value) };
}

function queueOf(settings = {}) {
  const sent: Array<{ to: number; message: ForwardMessage }> = [];
  const answers = new Map<string, string>();
  const send = (to: number, message: ForwardMessage): void => void sent.push({ to, message });
  const replica = { appliedUs: Number.MAX_SAFE_INTEGER, awaited: 0 };
  const place = {
    appliedUs: () => replica.appliedUs,
    awaits: (timeUs: number) => {
      replica.awaited = timeUs;
    },
  };
  const all = { ...defaultForwardSettings, ...settings };
  const queue = new ForwardQueue({ shard: 3, name: "w", lastToken: 0 }, send, place, all);
  const append = (value: string, nowMs = 0): ShardRequest & { kind: "append" } => {
    const asked = request(value);
    queue.ask(asked, nowMs, (error, timeUs, refusal) => {
      if (answers.has(value)) throw new Error(`${value} hears a second answer`);
      answers.set(value, error?.code ?? `${timeUs}${refusal === 0 ? "" : ` refused ${refusal}`}`);
    });
    return asked;
  };
  const take = (): Array<{ to: number; message: ForwardMessage }> => sent.splice(0);
  const values = (): string[] =>
    take().map(({ to, message }) => {
      if (message.kind !== "batch") return `${message.kind} to ${to}`;
      const frames = message.requests.map((each) =>
        each.kind === "append" ? Buffer.from(each.request.frame).toString() : each.kind,
      );
      return `${message.first}: ${frames.join(" ")} to ${to}`;
    });
  const stored = (epoch: number, first: number, ...timesUs: number[]): void =>
    answer(epoch, first, ...timesUs.map((timeUs) => ({ timeUs, refusal: 0 })));
  const answer = (epoch: number, first: number, ...verdicts: Verdict[]): void =>
    queue.receive({ kind: "answers", epoch, first, verdicts, fenced: false }, 0);
  const opened = (token: number, epoch: number): void =>
    queue.receive({ kind: "opened", token, epoch }, 0);
  return { queue, replica, answers, append, values, stored, answer, opened };
}

describe("writes on their way to a leader", () => {
  test("wait for a leader and its opening, then go in one batch", () => {
    const { queue, append, values, opened } = queueOf();
    append("a");
    expect(values()).toEqual([]);
    queue.setLeader(2, 0);
    append("b");
    expect(values()).toEqual(["open to 2"]);
    opened(1, 70);
    expect(values()).toEqual(["1: a b to 2"]);
  });

  test("open their writer anew behind half a day without any", () => {
    const { queue, append, values, stored, opened } = queueOf();
    const hourMs = 3_600_000;
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    stored(70, 1, 100);
    append("b", 11 * hourMs);
    stored(70, 2, 101);
    append("c", 22 * hourMs);
    stored(70, 3, 102);
    append("d", 35 * hourMs);
    queue.receive({ kind: "opened", token: 2, epoch: 200 }, 35 * hourMs);
    const before = ["open to 2", "1: a to 2", "2: b to 2", "3: c to 2"];
    expect(values()).toEqual([...before, "open to 2", "1: d to 2"]);
  });

  test("what comes while a batch is under way makes the next", () => {
    const { queue, answers, append, values, stored, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    append("b");
    append("c");
    expect(values()).toEqual(["open to 2", "1: a to 2"]);
    stored(70, 1, 500);
    expect(values()).toEqual(["2: b c to 2"]);
    expect([...answers]).toEqual([["a", "500"]]);
  });

  test("go again from the first unanswered, under the same sequences, to whoever leads", () => {
    const { queue, answers, append, values, stored, opened } = queueOf();
    queue.setLeader(2, 0);
    for (const value of ["a", "b", "c"]) append(value);
    opened(1, 70);
    stored(70, 1, 500);
    expect(values()).toEqual(["open to 2", "1: a b c to 2"]);
    append("d");
    queue.setLeader(3, 10);
    expect(values()).toEqual(["2: b c to 3"]);
    queue.tick(10 + defaultForwardSettings.answerMs);
    expect(values()).toEqual(["2: b c to 3"]);
    // The first leader's answer comes late, and is of use all the same.
    stored(70, 1, 500, 501, 502);
    expect(values()).toEqual(["4: d to 3"]);
    stored(70, 2, 501, 502);
    expect([...answers]).toEqual([
      ["a", "500"],
      ["b", "501"],
      ["c", "502"],
    ]);
  });

  test("go again soon to a new leader, which may not have claimed yet, and then more seldom", () => {
    const { queue, append, values, stored, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    queue.setLeader(3, 0);
    values();
    const resentAtMs = (fromMs: number, toMs: number): number[] => {
      const moments: number[] = [];
      for (let nowMs = fromMs; nowMs <= toMs; nowMs += 25) {
        queue.tick(nowMs);
        if (values().length > 0) moments.push(nowMs);
      }
      return moments;
    };
    expect(resentAtMs(0, 3_000)).toEqual([125, 375, 875, 1_875]);
    // A leader that has decided something is given its time.
    queue.setLeader(2, 3_000);
    stored(70, 1, 500);
    append("b", 3_000);
    values();
    expect(resentAtMs(3_000, 4_000)).toEqual([4_000]);
  });

  test("a batch without an answer is sent ever more seldom, down to every four seconds", () => {
    const { queue, append, values, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    values();
    const seconds = Array.from({ length: 14 }, (_, at) => at + 1).filter((second) => {
      queue.tick(second * 1_000);
      return values().length > 0;
    });
    expect(seconds).toEqual([1, 3, 7, 11]);
  });

  test("a leader that needs three seconds for each batch is sent the later ones once", () => {
    const { queue, append, values, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    const sendings = [1, 2, 3].map((first) => {
      for (const second of [2, 1, 0]) queue.tick((3 * first - second) * 1_000 - 1);
      const count = values().filter((each) => each.startsWith(`${first}:`)).length;
      const verdicts = [{ timeUs: first, refusal: 0 }];
      queue.receive({ kind: "answers", epoch: 70, first, verdicts, fenced: false }, 3_000 * first);
      append(`after ${first}`, 3_000 * first);
      return count;
    });
    expect(sendings).toEqual([2, 1, 1]);
  });

  test("an opening that is not answered is asked for again, and the older one does not count", () => {
    const { queue, append, values, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    queue.tick(defaultForwardSettings.answerMs);
    expect(values()).toEqual(["open to 2", "open to 2"]);
    opened(1, 70);
    expect(values()).toEqual([]);
    opened(2, 71);
    expect(values()).toEqual(["1: a to 2"]);
  });

  test("a leader that needs three seconds for an opening gets them", () => {
    const { queue, append, values, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    for (let nowMs = 0; nowMs <= 6_000; nowMs += 50) queue.tick(nowMs);
    // At 0, 1 and 3 s.
    expect(values()).toEqual(["open to 2", "open to 2", "open to 2"]);
    opened(3, 70);
    expect(values()).toEqual(["1: a to 2"]);
  });

  test.each([5_000, 12_000])("a leader that needs %i ms for each opening is written to", (ms) => {
    const { queue, append, values } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    const dueMs: number[] = [];
    const sent: string[] = [];
    for (let nowMs = 0; nowMs <= 2 * ms; nowMs += 50) {
      const token = dueMs.indexOf(nowMs) + 1;
      if (token > 0) queue.receive({ kind: "opened", token, epoch: 70 + token }, nowMs);
      queue.tick(nowMs);
      for (const text of values()) {
        if (text === "open to 2") dueMs.push(nowMs + ms);
        else sent.push(text);
      }
    }
    expect(sent).toContain("1: a to 2");
  });

  test("the late opening of a former leader does not make a new one be waited for longer", () => {
    const { queue, append, values } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    queue.setLeader(3, 10_000);
    queue.receive({ kind: "opened", token: 1, epoch: 70 }, 10_900);
    queue.tick(11_000);
    expect(values()).toEqual(["open to 2", "open to 3", "open to 3"]);
  });

  test("a writer that is not known any more leaves unknown what was under way, and that alone", () => {
    const { queue, answers, append, values, opened, stored } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    append("b");
    queue.receive({ kind: "answers", epoch: 70, first: 1, verdicts: [], fenced: true }, 0);
    expect([...answers]).toEqual([["a", "STORE_FATE_UNKNOWN"]]);
    opened(2, 90);
    stored(70, 1, 400);
    expect(values()).toEqual(["open to 2", "1: a to 2", "open to 2", "1: b to 2"]);
    stored(90, 1, 600);
    expect(answers.get("b")).toBe("600");
  });

  test("who waits too long is told once, and the request keeps its place", () => {
    const { queue, answers, append, values, opened, stored } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    queue.tick(defaultForwardSettings.waitMs);
    append("b", defaultForwardSettings.waitMs);
    values();
    stored(70, 1, 500);
    expect(values()).toEqual(["2: b to 2"]);
    stored(70, 2, 501);
    queue.close();
    expect([...answers]).toEqual([
      ["a", "STORE_FATE_UNKNOWN"],
      ["b", "501"],
    ]);
  });

  test("a claim passes what others have waiting, not what is sent, its own, or another claim", () => {
    const { queue, answers, append, values, stored, opened } = queueOf();
    const claim = (publisher: string): void => {
      const item = { publisher, incarnation: 1, ownerEpoch: 1, packetId: 0 };
      queue.ask({ kind: "claim", item }, 10, (_, timeUs) => answers.set(publisher, `${timeUs}`));
    };
    queue.setLeader(2, 0);
    const { publisher } = append("a").request;
    opened(1, 70);
    append("b");
    claim("x");
    append("c");
    claim("y");
    claim(publisher);
    stored(70, 1, 500);
    expect(values()).toEqual(["open to 2", "1: a to 2", "2: claim claim b c claim to 2"]);
    queue.tick(defaultForwardSettings.waitMs);
    stored(70, 2, 501, 502, 503, 504, 505);
    expect(Object.fromEntries(answers)).toEqual({
      ...{ a: "500", b: "STORE_FATE_UNKNOWN", c: "STORE_FATE_UNKNOWN" },
      ...{ x: "501", y: "502", [publisher]: "505" },
    });
  });

  test("a run is a message: passed by the claim of another, and refused at the half", () => {
    const { queue, values, opened } = queueOf({ requestsMax: 6 });
    const frames = { topics: ["t"], bytes: Buffer.from("v"), starts: [0, 1] };
    const run = { publisher: "p", form: "raw", qos: 1, ...frames } as const;
    const done = vi.fn();
    queue.setLeader(2, 0);
    queue.ask({ kind: "run", run }, 0, done);
    for (const publisher of ["x", "p"]) {
      const item = { publisher, incarnation: 1, ownerEpoch: 1, packetId: 0 };
      queue.ask({ kind: "claim", item }, 0, done);
    }
    queue.ask({ kind: "run", run }, 0, done);
    expect(done.mock.calls).toMatchObject([[{ code: "CLUSTER_FORWARDS_CROWDED" }, 0, 0]]);
    opened(1, 70);
    expect(values()).toEqual(["open to 2", "1: claim run claim to 2"]);
  });

  test("the queue is bounded, for messages at its half, and a batch as well", () => {
    const { queue, answers, append, values, opened } = queueOf({
      ...{ requestsMax: 5, batchRequestsMax: 2 },
    });
    queue.setLeader(2, 0);
    for (const value of ["a", "b", "c", "d"]) append(value);
    for (const name of ["e", "f", "g"]) {
      queue.ask({ kind: "release_hold", name }, 0, (error) => answers.set(name, `${error?.code}`));
    }
    opened(1, 70);
    expect(values()).toEqual(["open to 2", "1: a b to 2"]);
    expect([...answers]).toEqual([
      ["d", "CLUSTER_FORWARDS_CROWDED"],
      ["g", "STORE_LIMIT_REACHED"],
    ]);
    queue.close();
    expect([...answers.values()].slice(2)).toEqual(Array(5).fill("STORE_FATE_UNKNOWN"));
  });

  test("what is decided is told once the replica here shows it, in the order of the requests", () => {
    const { queue, replica, answers, append, stored, answer, opened } = queueOf();
    queue.setLeader(2, 0);
    for (const value of ["a", "b", "c"]) append(value);
    opened(1, 70);
    replica.appliedUs = 499;
    stored(70, 1, 500);
    answer(70, 2, { timeUs: 501, refusal: 7 });
    expect([...answers]).toEqual([]);
    expect(replica.awaited).toBe(501);
    replica.appliedUs = 500;
    queue.land();
    expect([...answers]).toEqual([["a", "500"]]);
    replica.appliedUs = 600;
    queue.land();
    stored(70, 3, 502);
    expect([...answers]).toEqual([
      ["a", "500"],
      ["b", "501 refused 7"],
      ["c", "502"],
    ]);
  });

  test("a replica that stays behind leaves unknown what was decided, and tells of it once", () => {
    const { queue, replica, answers, append, stored, opened } = queueOf();
    queue.setLeader(2, 0);
    append("a");
    opened(1, 70);
    replica.appliedUs = 0;
    stored(70, 1, 500);
    queue.tick(defaultForwardSettings.waitMs);
    replica.appliedUs = 500;
    queue.land();
    expect([...answers]).toEqual([["a", "STORE_FATE_UNKNOWN"]]);
  });

  test("a request that is decided is let go, however long the replica here stays behind", () => {
    const { queue, replica, answers, append, stored, opened } = queueOf();
    replica.appliedUs = 0;
    queue.setLeader(2, 0);
    const asked = append("a");
    opened(1, 70);
    stored(70, 1, 500);
    // One that was kept would be copied when its owner is told.
    const kind = vi.spyOn(asked, "kind", "get");
    queue.tick(defaultForwardSettings.waitMs);
    expect(answers.get("a")).toBe("STORE_FATE_UNKNOWN");
    expect(kind).not.toHaveBeenCalled();
  });

  test("a request that stays behind its owner's answer has bytes of its own", () => {
    const { queue, append, values, opened } = queueOf();
    const { frame } = append("lent").request;
    queue.tick(defaultForwardSettings.waitMs);
    frame.fill(0);
    queue.setLeader(2, defaultForwardSettings.waitMs);
    opened(1, 70);
    expect(values()).toEqual(["open to 2", "1: lent to 2"]);
  });
});

const place = { epoch: 1_767_225_600_000_000, first: 9 };
const item = { publisher: "p", incarnation: 2 ** 51, ownerEpoch: 2 ** 51 + 1, packetId: 65_535 };
const { publisher: _, ...owner } = item;
const writes = [
  { key: "a/é", value: Buffer.from("x") },
  { key: "b", value: undefined },
];

const claim = { incarnation: item.incarnation, ownerEpoch: item.ownerEpoch };
const run = {
  ...({ publisher: "p", form: "v4", qos: 1, topics: ["é", "é", "", "b"] } as const),
  ...{ bytes: Buffer.from("abcdef"), starts: [0, 1, 1, 4, 6] },
};

const requests: ShardRequest[] = [
  request("x"),
  { kind: "append", request: { ...request("").request, retain: true, keep: false, form: "v5" } },
  { kind: "append", request: appendRequest("t", "q", { qos: 2, evidence: owner }) },
  { kind: "append", request: appendRequest("t", "q", { evidence: { ...owner, routed: true } }) },
  {
    kind: "append",
    request: appendRequest("t", "s", { writer: { name: "w", epoch: 2 ** 52, sequence: 300 } }),
  },
  { kind: "claim", item },
  { kind: "release", item },
  { kind: "open_writer", name: "w" },
  { kind: "close_writer", name: "" },
  { kind: "hold", name: "h", afterUs: 2 ** 51 },
  { kind: "release_hold", name: "h" },
  { kind: "hold", name: "h", afterUs: 1, readUs: 2 ** 51 },
  { kind: "release_hold", name: "h", readUs: 0 },
  {
    kind: "write",
    writes,
    guards: [
      { key: "g", timeUs: undefined },
      { key: "h", timeUs: 5 },
    ],
  },
  {
    kind: "commit",
    commit: {
      ...{ attempt: 1, readUs: 2 ** 51, present: ["p"], absent: ["q", "r"], writes },
      reads: { keys: ["k", "l"], prefixes: ["m/"] },
    },
  },
];
const messages: ForwardMessage[] = [
  { kind: "open", token: 3, name: "node 1.2" },
  { kind: "opened", token: 3, epoch: 1_767_225_600_000_000 },
  { kind: "batch", name: "node 1.2", ...place, requests },
  { kind: "batch", name: "n", ...place, requests: [{ kind: "run", run }] },
  { kind: "batch", name: "n", ...place, requests: [{ kind: "run", run, owner: claim }] },
  { kind: "batch", name: "n", ...place, requests: [{ ...request("x"), owner: claim }] },
  {
    ...{ kind: "answers", ...place, fenced: true },
    verdicts: [
      { timeUs: 1, refusal: 0 },
      { timeUs: 2 ** 52, refusal: 300 },
    ],
  },
  { kind: "call", name: "node 1.2", id: 7, call: { kind: "rotate" } },
  { kind: "call", name: "n", id: 8, call: { kind: "drop", untilUs: 2 ** 51, force: true } },
  {
    kind: "call",
    name: "n",
    id: 9,
    call: { kind: "end_evidence", publisher: "p", incarnation: 6 },
  },
  { kind: "returned", id: 9, value: 3, timeUs: 2 ** 51 },
];

test("messages about writes come back as they were, and nothing else is one", () => {
  for (const message of messages) {
    const bytes = encodeForward(message);
    expect(decodeForward(bytes)).toEqual(message);
    const parts = Array.from({ length: bytes.length }, (_, end) => bytes.subarray(0, end));
    expect(parts.filter((part) => decodeForward(part) !== undefined)).toEqual([]);
    expect(decodeForward(Buffer.concat([bytes, Buffer.from([0])]))).toBeUndefined();
  }
  expect(decodeForward(Buffer.from([9]))).toBeUndefined();
});

test.each([
  [0, false],
  [256, true],
  [257, false],
])("whether a run of %i messages is a request: %s", (count, isOne) => {
  const sizeBytes = 1_000;
  const topics = Array.from({ length: count }, () => "t");
  const starts = Array.from({ length: count + 1 }, (_, at) => at * sizeBytes);
  const odd = { ...run, topics, starts, bytes: Buffer.alloc(count * sizeBytes) };
  const requests = [{ kind: "run", run: odd }] as const;
  const read = decodeForward(encodeForward({ kind: "batch", name: "n", ...place, requests }));
  expect(read !== undefined).toBe(isOne);
});

test("an append that has evidence or a stamp names no owner beside it", () => {
  const writer = { name: "w", epoch: 1, sequence: 1 };
  for (const more of [{ evidence: owner }, { writer }]) {
    const odd = { kind: "append", request: appendRequest("t", "q", more), owner: claim } as const;
    const bytes = encodeForward({ kind: "batch", name: "n", ...place, requests: [odd] });
    expect(decodeForward(bytes)).toBeUndefined();
  }
});

test("bytes that were changed are another message or none, and never a fault", () => {
  const random = new SeededRandom("garbled");
  for (const bytes of messages.map(encodeForward)) {
    for (let round = 0; round < 200; round++) {
      const garbled = Buffer.from(bytes);
      garbled[random.below(garbled.length)] = random.below(256);
      const read = decodeForward(garbled);
      if (read !== undefined) encodeForward(read);
    }
  }
});

test("what a refusal says comes back as the error that it was", () => {
  const commit = requests.at(-1) as ShardRequest;
  const write = requests.at(-2) as ShardRequest;
  const errors: Array<[ShardRequest, CodedError]> = [
    [write, storeErrors.guardFailed({ key: "h" })],
    [commit, storeErrors.txConflict({ attempts: 1 })],
    [commit, storeErrors.preconditionFailed({ key: "p", expected: "present" })],
    [commit, storeErrors.preconditionFailed({ key: "r", expected: "absent" })],
    [requests[2] as ShardRequest, storeErrors.ownerFenced({ publisher: "p" })],
    [requests[4] as ShardRequest, storeErrors.writerFenced({ writer: "w" })],
  ];
  for (const [asked, error] of errors) {
    const refusal = refusalOf(error, asked) ?? 0;
    const { code, message } = errorOf(refusal, asked) as CodedError;
    expect([code, message]).toEqual([error.code, error.message]);
  }
  expect(refusalOf(storeErrors.notLeader({}), commit)).toBeUndefined();
  expect(errorOf(refusals.repeat, commit)).toBeUndefined();
});
