import { expect, test, vi } from "vitest";
import {
  type ByteConnection,
  type Logger,
  SeededRandom,
  SimClock,
  SimNetwork,
  sleep,
} from "../../../../src/base/index.ts";
import { FrameCutter } from "../../../../src/raft/host/frame-cutter.ts";
import { encodeFrame } from "../../../../src/raft/host/frames.ts";
import { decodeHello, encodeHello } from "../../../../src/raft/host/hello.ts";
import {
  defaultStreamSettings,
  type Identity,
  type Life,
  type Member,
  type StreamComponents,
  type StreamSettings,
  StreamTransport,
} from "../../../../src/raft/index.ts";

const clusterId = "c1".repeat(16);

type LifeParts = Pick<StreamComponents, "life" | "renew" | "retire">;

type Site = {
  readonly identity: Identity;
  readonly member: Member;
  readonly frames: string[];
  readonly downs: string[];
  readonly transport: StreamTransport;
};

class Streams {
  readonly clock = new SimClock();
  readonly network = new SimNetwork({ clock: this.clock, random: new SeededRandom(1) });
  readonly said: string[] = [];

  async site(
    number: number,
    changes: Partial<StreamSettings & Identity & LifeParts> = {},
  ): Promise<Site> {
    const siteId = String(number).padStart(32, "0");
    const diskId = `d${number}`.padStart(32, "0");
    const identity = { clusterId: changes.clusterId ?? clusterId, siteId, diskId };
    const address = { host: `node${number}`, port: 7000 };
    const member = { node: number, siteId, diskId, name: `node${number}`, address, removed: false };
    const note = (event: string, fields: unknown): void => {
      this.said.push(`${number} ${event} ${JSON.stringify(fields)}`);
    };
    const logger: Logger = { debug: note, info: note, warn: note, error: note };
    const { life, renew, retire, ...rest } = changes;
    const settings = { ...defaultStreamSettings, listen: address, ...rest };
    const network = this.network.host(`node${number}`);
    const transport = new StreamTransport(settings, {
      network,
      clock: this.clock,
      logger,
      identity,
      life,
      renew,
      retire,
    });
    const site: Site = { identity, member, frames: [], downs: [], transport };
    await this.clock.complete(
      transport.start({
        onFrame: (frame) => site.frames.push(frame.subarray(56, -4).toString()),
        onDown: (down) => site.downs.push(down),
      }),
    );
    return site;
  }
}

function send(from: Site, to: Site, text: string): boolean {
  const frame = encodeFrame(from.identity, "messages", Buffer.from(text));
  return from.transport.send(to.member.siteId, frame);
}

test("frames arrive whole and in order, whatever the stream does to them", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  expect(send(one, two, "too early")).toBe(false);
  await streams.clock.advance(1_000);
  const texts = Array.from({ length: 50 }, (_, count) => `${count} `.repeat(count * 20));
  for (const text of texts) expect(send(one, two, text)).toBe(true);
  expect(send(two, one, "back")).toBe(true);
  await streams.clock.runUntil(() => two.frames.length === 50 && one.frames.length === 1);
  expect(two.frames).toEqual(texts);
});

test("a broken connection is told, dialled anew, and works again", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  streams.network.reset();
  await streams.clock.runUntil(() => one.downs.length === 1);
  expect(send(one, two, "lost")).toBe(false);
  await streams.clock.advance(1_000);
  expect(send(one, two, "again")).toBe(true);
  await streams.clock.runUntil(() => two.frames.includes("again"));
});

test("a peer that falls silent is given up and dialled anew, and the queue stays bounded", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1, { queueBytesMax: 200_000 }), await streams.site(2)];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  const speak = streams.network.silence("node1", "node2");
  let refused = 0;
  for (let second = 0; second < 20; second++) {
    if (!send(one, two, "x".repeat(50_000))) refused++;
    await streams.clock.advance(1_000);
    // Still the same connection, so it is the queue that refuses.
    if (second === 8) expect(one.transport.counters.queuesFull).toBeGreaterThan(2);
  }
  expect(refused).toBeGreaterThan(5);
  expect(one.transport.counters.stuck).toBe(1);
  speak();
  await streams.clock.advance(200_000);
  expect(send(one, two, "after")).toBe(true);
  await streams.clock.runUntil(() => two.frames.includes("after"));
});

/** Two sites that have reached each other. */
async function twoReached(): Promise<{ streams: Streams; one: Site; two: Site }> {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  return { streams, one, two };
}

test("a peer is reached within a second of its return, however long it was away", async () => {
  for (const awayMs of [3_200, 6_200, 60_000]) {
    const { streams, one, two } = await twoReached();
    await streams.clock.complete(two.transport.close());
    await streams.clock.advance(awayMs);
    (await streams.site(2)).transport.setPeers([one.member]);
    await streams.clock.advance(1_000);
    expect(send(one, two, "back"), `after ${awayMs} ms`).toBe(true);
  }
});

test("a peer that does not answer is dialled anew, though the network takes all that is said", async () => {
  const { streams, one, two } = await twoReached();
  streams.network.silence("node1", "node2");
  for (let second = 0; second < 12; second++) {
    send(one, two, "beat");
    await streams.clock.advance(1_000);
  }
  expect(one.downs).toEqual([two.member.siteId]);
});

test("a connection stays while its peer answers, and behind a last word that needs no answer", async () => {
  const { streams, one, two } = await twoReached();
  for (let second = 0; second < 30; second++) {
    send(one, two, "beat");
    if (second % 8 === 0) send(two, one, "heard");
    await streams.clock.advance(1_000);
  }
  await streams.clock.advance(60_000);
  send(one, two, "a vote, please");
  await streams.clock.runUntil(() => two.frames.includes("a vote, please"));
  expect(one.downs).toEqual([]);
});

/** Two sites that beat for half a minute. `carry` is the way of what the second writes at first. */
async function beatOver(carry: (bytes: Uint8Array, out: ByteConnection) => void) {
  const streams = new Streams();
  const lifeOf = (number: number) => ({ life: { start: 1, mark: `0${number}`.repeat(16) } });
  const one = await streams.site(1, lifeOf(1));
  const host = streams.network.host("node2");
  const dialled: ByteConnection[] = [];
  const connect: typeof host.connect = (address, open) =>
    host.connect(address, (out) => {
      dialled.push(out);
      return open(out);
    });
  vi.spyOn(streams.network, "host").mockReturnValue({ ...host, connect });
  const two = await streams.site(2, lifeOf(2));
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  const first = dialled[0]!;
  const out = { write: first.write.bind(first) } as ByteConnection;
  first.write = (bytes) => carry(bytes, out);
  for (let count = 0; count < 30; count++) {
    send(one, two, "beat");
    send(two, one, `beat ${count}`);
    await streams.clock.advance(1_000);
  }
  return { said: streams.said.join("\n"), one, two };
}

test("a connection on which nothing arrives is given up, though its peer is heard on the other", async () => {
  const { said, one, two } = await beatOver(() => undefined);
  expect(two.downs).toEqual([one.member.siteId]);
  expect(one.frames).toContain("beat 13");
  expect(said).toMatch(/2 raft.peer_away .*it says that nothing of ours arrives/);
  expect(said).toMatch(/1 raft.peer_away .*it does not answer/);
});

test("a connection stays while bytes arrive on it, however long a frame takes", async () => {
  const queue: number[] = [];
  const { one, two } = await beatOver((bytes, out) => {
    queue.push(...bytes);
    out.write(Uint8Array.from(queue.splice(0, 1)));
  });
  expect([one.frames, two.downs]).toEqual([[], []]);
});

test("a site that has left and dials on is a line a minute in the log, and counted each time", async () => {
  const streams = new Streams();
  const [left, member] = [await streams.site(1), await streams.site(2)];
  left.transport.setPeers([member.member]);
  await streams.clock.advance(90_000);
  expect(streams.said.filter((line) => line.includes("raft.peer_refused"))).toHaveLength(2);
  expect(member.transport.counters.refused).toBeGreaterThan(50);
});

test("a site that is no member, another cluster or another site at the address is refused by name", async () => {
  const streams = new Streams();
  const one = await streams.site(1);
  const two = await streams.site(2);
  const foreign = await streams.site(3, { clusterId: "ff".repeat(16) });
  two.transport.setPeers([]);
  one.transport.setPeers([two.member]);
  foreign.transport.setPeers([one.member]);
  await streams.clock.advance(2_000);
  expect(send(one, two, "x")).toBe(false);
  expect(send(foreign, one, "x")).toBe(false);
  const said = streams.said.join("\n");
  expect(said).toContain("it refuses us: your site is not a member here");
  expect(said).toContain("this is another cluster");
  const wrong = { ...two.member, siteId: "9".repeat(32) };
  two.transport.setPeers([one.member]);
  one.transport.setPeers([wrong]);
  await streams.clock.advance(4_000);
  expect(streams.said.join("\n")).toContain("another site answers at this address");
});

/** A raw connection to a site; what it answers. */
async function raw(
  streams: Streams,
  site: Site,
): Promise<{ out: ByteConnection; said: Buffer[]; closed: () => boolean }> {
  const said: Buffer[] = [];
  let isClosed = false;
  const out = await streams.clock.complete(
    streams.network.host("stranger").connect(site.member.address, () => ({
      onData: (bytes) => said.push(Buffer.from(bytes)),
      onDrain: () => undefined,
      onClose: () => {
        isClosed = true;
      },
    })),
  );
  return { out, said, closed: () => isClosed };
}

test("a stranger is taken one small frame from, and no more", async () => {
  const streams = new Streams();
  const one = await streams.site(1);
  const random = new SeededRandom(7);
  const inputs = [
    Buffer.from("GET / HTTP/1.1\r\n\r\n"),
    Buffer.alloc(100),
    Buffer.from("7fffffff", "hex"),
    Buffer.from("00000800", "hex"),
    ...Array.from({ length: 50 }, () => random.bytes(1 + random.below(300))),
  ];
  for (const input of inputs) {
    const { out, closed } = await raw(streams, one);
    out.write(input);
    // At the latest when the time for a hello is over.
    await streams.clock.runUntil(closed, 6_000);
  }
  const { out, closed } = await raw(streams, one);
  out.write(Buffer.from("00", "hex"));
  await streams.clock.advance(4_000);
  expect(closed()).toBe(false);
  await streams.clock.runUntil(closed, 2_000);
});

test("frames of another disk than the one that said hello end the connection", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  const { out, closed } = await raw(streams, one);
  out.write(encodeFrame(two.identity, "hello", encodeHello("", undefined)));
  out.write(encodeFrame(two.identity, "messages", Buffer.from("good")));
  out.write(
    encodeFrame({ ...two.identity, diskId: "e".repeat(32) }, "messages", Buffer.from("bad")),
  );
  await streams.clock.runUntil(closed);
  expect(one.frames).toEqual(["good"]);
  expect(one.transport.counters.malformed).toBe(1);
});

test("a frame longer than the limit ends the connection before its bytes are waited for", async () => {
  const streams = new Streams();
  const one = await streams.site(1, { frameBytesMax: 10_000 });
  const two = await streams.site(2);
  one.transport.setPeers([two.member]);
  const { out, closed } = await raw(streams, one);
  out.write(encodeFrame(two.identity, "hello", encodeHello("", undefined)));
  out.write(Buffer.from("00002711", "hex"));
  await streams.clock.runUntil(closed, 1_000);
});

test("releases without a common version refuse each other in a sentence", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  const { out, said, closed } = await raw(streams, one);
  out.write(encodeFrame(two.identity, "hello", Buffer.from("050900", "hex")));
  await streams.clock.runUntil(closed);
  const hello = decodeHello(Buffer.concat(said).subarray(56, -4));
  expect(hello?.refusal).toBe("you speak versions 5 to 9, we 1 to 1");
});

test("at the limit of connections the oldest stranger gives way, and no member", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1, { connectionsMax: 3 }), await streams.site(2)];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  const open = [];
  for (let count = 0; count < 5; count++) {
    open.push(await raw(streams, one));
    await streams.clock.advance(10);
  }
  expect(open.map(({ closed }) => closed())).toEqual([true, true, true, false, false]);
  expect(one.transport.counters.crowded).toBe(3);
  expect(send(two, one, "still heard")).toBe(true);
  await streams.clock.runUntil(() => one.frames.includes("still heard"));
});

const hello = (site: Site, life: Life): Buffer =>
  encodeFrame(site.identity, "hello", encodeHello("", life));
const refusalIn = (said: readonly Buffer[]): string | undefined =>
  decodeHello(Buffer.concat(said).subarray(56, -4))?.refusal;

test("a disk speaks on one connection: its newest takes the place of the one before", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  const life = { start: 3, mark: "a".repeat(32) };
  const first = await raw(streams, one);
  first.out.write(hello(two, life));
  await streams.clock.advance(100);
  const second = await raw(streams, one);
  second.out.write(hello(two, life));
  await streams.clock.runUntil(first.closed);
  second.out.write(encodeFrame(two.identity, "messages", Buffer.from("from the second")));
  await streams.clock.runUntil(() => one.frames.length === 1);
  expect(second.closed()).toBe(false);
});

test("what is said to a start gone by goes to the one that speaks, though no network told of its end", async () => {
  const streams = new Streams();
  const life = { start: 1, mark: "01".repeat(16) };
  const [one, two] = [await streams.site(1), await streams.site(2, { life })];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  expect(send(one, two, "first")).toBe(true);
  streams.network.powerOff("node2");
  const again = await streams.site(2, { life: { start: 2, mark: "02".repeat(16) } });
  again.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  expect(one.downs).toEqual([two.member.siteId]);
  expect(send(one, again, "second")).toBe(true);
  await streams.clock.runUntil(() => again.frames.includes("second"), 1_000);
});

test("a copy of a disk is refused: a start gone by, or a second process of the same start", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  const own = await raw(streams, one);
  own.out.write(hello(two, { start: 7, mark: "a".repeat(32) }));
  await streams.clock.advance(100);
  const copies = [6, 7].map((start): [number, string] => [
    start,
    `an older copy of a disk (start ${start === 7 ? "7 was made twice" : `${start}, where 7 is known`}): ` +
      "remove that member, and join with an empty directory",
  ]);
  for (const isOwnUp of [true, false]) {
    for (const [start, refusal] of copies) {
      const copy = await raw(streams, one);
      copy.out.write(hello(two, { start, mark: "b".repeat(32) }));
      await streams.clock.runUntil(copy.closed);
      expect(refusalIn(copy.said)).toBe(refusal);
    }
    expect(own.closed()).toBe(!isOwnUp);
    own.out.destroy();
    await streams.clock.advance(1_000);
  }
  const next = await raw(streams, one);
  next.out.write(hello(two, { start: 8, mark: "d".repeat(32) }));
  await streams.clock.advance(1_000);
  expect(refusalIn(next.said)).toBe("");
  expect(next.closed()).toBe(false);
});

test("a copy that answers in the place of a member is not spoken to", async () => {
  const streams = new Streams();
  const one = await streams.site(1);
  const two = await streams.site(2, { life: { start: 2, mark: "a".repeat(32) } });
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  await streams.clock.complete(two.transport.close());
  const copy = await streams.site(2, { life: { start: 1, mark: "b".repeat(32) } });
  copy.transport.setPeers([one.member]);
  await streams.clock.advance(10_000);
  expect(send(one, two, "x")).toBe(false);
  expect(streams.said.join("\n")).toContain("(start 1, where 2 is known): remove");
});

test("a start is retired once, behind a renewal that is under way, and a close waits for it", async () => {
  const streams = new Streams();
  const written: string[] = [];
  const write = (what: string, ms: number) =>
    sleep(streams.clock, ms).then(() => void written.push(what));
  const one = await streams.site(1);
  const two = await streams.site(2, {
    life: { start: 1, mark: "a".repeat(32) },
    renew: (life) => write("renewed", 5_000).then(() => life),
    retire: () => write("retired", 10),
  });
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(11_000);
  const copy = await raw(streams, one);
  copy.out.write(hello(two, { start: 2, mark: "b".repeat(32) }));
  await streams.clock.advance(2_000);
  await streams.clock.complete(two.transport.close());
  expect(written).toEqual(["renewed", "retired"]);
});

test("a stream cut anywhere gives the same frames", () => {
  const identity = { clusterId, siteId: "1".repeat(32), diskId: "2".repeat(32) };
  const frames = ["", "a", "b".repeat(300)].map((text) =>
    encodeFrame(identity, "messages", Buffer.from(text)),
  );
  const stream = Buffer.concat(frames);
  const random = new SeededRandom(5);
  for (let round = 0; round < 200; round++) {
    const cutter = new FrameCutter(1000);
    const seen: Buffer[] = [];
    for (let at = 0; at < stream.length;) {
      const size = 1 + random.below(round < 20 ? 3 : 200);
      expect(cutter.add(stream.subarray(at, at + size), (frame) => seen.push(frame) > 0)).toBe(
        true,
      );
      at += size;
    }
    expect(seen).toEqual(frames);
  }
});

test("a dial for one member does not displace the connection to another at that address", async () => {
  const streams = new Streams();
  const life = { start: 1, mark: "01".repeat(16) };
  const [one, two] = [await streams.site(1, { life }), await streams.site(2)];
  const gone = { ...two.member, node: 3, name: "node3", siteId: "3".padStart(32, "0") };
  one.transport.setPeers([two.member, gone]);
  two.transport.setPeers([one.member, gone]);
  await streams.clock.advance(5_000);
  expect(one.downs).toEqual([]);
  expect(send(one, two, "heard")).toBe(true);
  await streams.clock.runUntil(() => two.frames.includes("heard"));
  expect(streams.said.filter((line) => line.startsWith("1 raft.peer_away"))).toEqual([
    expect.stringContaining("another site answers at this address"),
  ]);
});

test("a refused stranger that keeps its side open is not read any more, and is cut off", async () => {
  const streams = new Streams();
  const { out, closed } = await raw(streams, await streams.site(1));
  const halfOpen = vi.spyOn(Object.getPrototypeOf(out), "end").mockReturnValue(undefined);
  out.write(Buffer.from("ffffffff", "hex"));
  await streams.clock.advance(1_000);
  const kept = vi.spyOn(FrameCutter.prototype, "add");
  out.write(Buffer.alloc(10_000));
  await streams.clock.advance(10_000);
  const keptBytes = kept.mock.calls.reduce((sum, [bytes]) => sum + bytes.length, 0);
  for (const spy of [halfOpen, kept]) spy.mockRestore();
  expect([keptBytes, closed()]).toEqual([0, true]);
});

test("a queue that is never empty is kept while it moves, and given up when it stands", async () => {
  const streams = new Streams();
  const [one, two] = [await streams.site(1), await streams.site(2)];
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
  await streams.clock.advance(1_000);
  for (let second = 0; second < 30; second++) {
    const speak = streams.network.silence("node1", "node2");
    send(one, two, "x".repeat(500_000));
    send(two, one, "here");
    await streams.clock.advance(997);
    speak();
    await streams.clock.advance(3);
  }
  expect(one.transport.counters.stuck).toBe(0);
  expect(two.frames.length).toBeLessThan(20);
  streams.network.silence("node1", "node2");
  for (let second = 0; second < 15; second++) {
    send(one, two, "x");
    await streams.clock.advance(1_000);
  }
  expect(one.transport.counters.stuck).toBe(1);
});
