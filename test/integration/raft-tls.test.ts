// Mutual TLS between two Raft transports over real sockets.

import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { expect, test } from "vitest";
import { nodeNetwork, silentLogger, systemClock } from "../../src/base/index.ts";
import { encodeFrame } from "../../src/raft/host/frames.ts";
import {
  createTlsNetwork,
  defaultStreamSettings,
  type Member,
  type PeerCertificates,
  StreamTransport,
} from "../../src/raft/index.ts";
import { collectGarbage } from "../support/garbage.ts";
import * as pem from "../support/raft-certificates.ts";

const { authority } = pem;
const ofNode1 = { certificate: pem.node1Certificate, key: pem.node1Key, authority };
const ofNode2 = { certificate: pem.node2Certificate, key: pem.node2Key, authority };
const ofStranger = { certificate: pem.strangerCertificate, key: pem.strangerKey, authority };

type Site = {
  transport: StreamTransport;
  member: Member;
  frames: string[];
  send(to: Site): boolean;
};

async function site(
  number: number,
  certificates?: PeerCertificates,
  stuckMs = defaultStreamSettings.stuckMs,
): Promise<Site> {
  const siteId = String(number).padStart(32, "0");
  const identity = { clusterId: "c1".repeat(16), siteId, diskId: siteId };
  const network = certificates ? createTlsNetwork(certificates) : nodeNetwork;
  const listen = { host: "127.0.0.1", port: 0 };
  const transport = new StreamTransport(
    { ...defaultStreamSettings, listen, stuckMs },
    { network, clock: systemClock, logger: silentLogger, identity },
  );
  const frames: string[] = [];
  await transport.start({
    onFrame: (frame) => frames.push(frame.subarray(56, -4).toString()),
    onDown: () => undefined,
  });
  const { address } = transport;
  const name = `node${number}`;
  const member = { node: number, siteId, diskId: siteId, name, address, removed: false };
  const frame = encodeFrame(identity, "messages", Buffer.from(`from ${number}`));
  return { transport, member, frames, send: (to) => transport.send(to.member.siteId, frame) };
}

async function until(done: () => boolean, withinMs = 10_000): Promise<boolean> {
  const endMs = performance.now() + withinMs;
  while (!done()) {
    if (performance.now() > endMs) return false;
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  return true;
}

async function meet(one: Site, two: Site): Promise<void> {
  one.transport.setPeers([two.member]);
  two.transport.setPeers([one.member]);
}

test("two members of one authority talk", async () => {
  const [one, two] = [await site(1, ofNode1), await site(2, ofNode2)];
  await meet(one, two);
  expect(await until(() => one.send(two) && two.send(one))).toBe(true);
  expect(await until(() => one.frames.length > 0 && two.frames.length > 0)).toBe(true);
  expect(two.frames[0]).toBe("from 1");
  await one.transport.close();
  await two.transport.close();
});

test("a connection that carries only small frames is not taken for stuck", async () => {
  const stuckMs = 1_000;
  const [one, two] = [await site(1, ofNode1, stuckMs), await site(2, ofNode2, stuckMs)];
  await meet(one, two);
  expect(await until(() => one.send(two) && two.send(one))).toBe(true);
  const isCut = await until(() => !one.send(two) || !two.send(one), 2 * stuckMs);
  await one.transport.close();
  await two.transport.close();
  expect([isCut, one.transport.counters.stuck]).toEqual([false, 0]);
});

test("a certificate of another authority, of another member, or none at all is refused", async () => {
  const cases: Array<[PeerCertificates | undefined, string]> = [
    [ofStranger, "another authority"],
    [ofNode1, "the certificate of another member"],
    [undefined, "no TLS"],
  ];
  for (const [certificates, what] of cases) {
    const [one, two] = [await site(1, ofNode1), await site(2, certificates)];
    await meet(one, two);
    const got = await until(() => one.send(two) || two.send(one), 1_000);
    expect([what, got]).toEqual([what, false]);
    expect([one.frames, two.frames]).toEqual([[], []]);
    if (certificates !== ofNode1) expect(one.transport.counters.acceptsFailed).toBeGreaterThan(0);
    await one.transport.close();
    await two.transport.close();
  }
});

// Each resumption would give a new ticket, and nobody looks at the dates of its certificate again.
test("a ticket of an earlier connection does not stand for a certificate", async () => {
  const two = await site(2, ofNode2);
  const to = { ...two.member.address, ca: authority, checkServerIdentity: () => undefined };
  const first = tls.connect({ ...to, cert: ofNode1.certificate, key: ofNode1.key }).resume();
  const [session] = await once(first, "session");
  first.destroy();
  const second = tls.connect({ ...to, session }).on("error", () => undefined);
  const { counters } = two.transport;
  expect(await until(() => counters.accepted + counters.acceptsFailed === 2)).toBe(true);
  second.destroy();
  await two.transport.close();
  expect(counters.accepted).toBe(1);
});

test("a name that is both the common name and a DNS name is told once", async () => {
  const two = await site(2, ofNode2);
  const handlers = { onData: () => undefined, onDrain: () => undefined, onClose: () => undefined };
  const connection = await createTlsNetwork(ofNode1).connect(two.member.address, () => handlers);
  connection.destroy();
  await two.transport.close();
  expect(connection).toMatchObject({ peerNames: ["node2"] });
});

test("a connection tells what its network has taken", async () => {
  const two = await site(2, ofNode2);
  const handlers = { onData: () => undefined, onDrain: () => undefined, onClose: () => undefined };
  const connection = await createTlsNetwork(ofNode1).connect(two.member.address, () => handlers);
  const before = connection.takenBytes!;
  connection.write(Buffer.alloc(1));
  expect(await until(() => connection.takenBytes! > before, 2_000)).toBe(true);
  connection.destroy();
  await two.transport.close();
});

test.each([
  ["one address", 1, 32],
  ["many addresses", 100, 256],
])("handshakes of %s that hang are bounded, and give way to a member", async (_, hosts, max) => {
  const [one, two] = [await site(1, ofNode1), await site(2, ofNode2)];
  const strangers: net.Socket[] = [];
  const crowd = (): Promise<boolean> => {
    for (let count = 0; count < 300; count++) {
      const localAddress = `127.0.0.${1 + (count % hosts)}`;
      strangers.push(
        net.connect({ ...two.member.address, localAddress }).on("error", () => undefined),
      );
    }
    // Sooner than a handshake times out.
    return until(() => strangers.filter(({ destroyed }) => !destroyed).length <= max, 4_000);
  };
  expect(await crowd()).toBe(true);
  expect(await until(() => two.transport.counters.acceptsFailed === 300 - max, 500)).toBe(true);
  await meet(one, two);
  expect(await until(() => one.send(two))).toBe(true);
  expect(await crowd()).toBe(true);
  expect([one.send(two), one.transport.counters.dialled]).toEqual([true, 1]);
  for (const socket of strangers) socket.destroy();
  await one.transport.close();
  await two.transport.close();
});

// Node keeps the buffer into which it has encrypted a write, and only the size of the process shows it.
test("an idle link does not keep the memory of the frames that have waited together", async () => {
  const [frame, count] = [Buffer.alloc(1_000_000, 1), 200];
  const network = createTlsNetwork(ofNode1);
  const [arrived, drained] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  let readBytes = 0;
  const peer = tls.createServer({ cert: ofNode2.certificate, key: ofNode2.key }, (socket) => {
    socket.on("error", arrived.reject).on("data", (bytes: Buffer) => {
      readBytes += bytes.length;
      // Else what was read would count.
      if (readBytes % 20_000_000 < bytes.length) collectGarbage();
      if (readBytes === count * frame.length) arrived.resolve();
    });
  });
  await once(peer.listen(0, "127.0.0.1"), "listening");
  const { port } = peer.address() as net.AddressInfo;
  const handlers = { onData: () => undefined, onDrain: drained.resolve, onClose: () => undefined };
  const link = await network.connect({ host: "127.0.0.1", port }, () => handlers);
  const bytesBefore = process.memoryUsage.rss();
  for (let sent = 0; sent < count; sent++) link.write(frame);
  await Promise.all([arrived.promise, drained.promise]);
  const grownBytes = process.memoryUsage.rss() - bytesBefore;
  link.destroy();
  peer.close();
  expect(grownBytes).toBeLessThan((count * frame.length) / 2);
});
