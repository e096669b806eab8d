// Names of members on real sockets: SRV records of a DNS server, and hosts with several addresses.

import dgram from "node:dgram";
import dns from "node:dns";
import { once } from "node:events";
import { expect, onTestFinished, test, vi } from "vitest";
import { ByteWriter, nodeNetwork, nodeResolver } from "../../src/base/index.ts";

/** One SRV record, n1.test:7400, for whatever was asked (RFC 1035 4.1, RFC 2782). */
function answerTo(query: Buffer): Buffer {
  const question = query.subarray(12, query.indexOf(0, 12) + 5);
  const data = new ByteWriter().u16(0).u16(0).u16(7400).string("n1").string("test").u8(0).finish();
  const head = new ByteWriter().raw(query.subarray(0, 2)).u16(0x8180).u16(1).u16(1).u32(0);
  return head.raw(question).u16(0xc00c).u16(33).u16(1).u32(0).u16(data.length).raw(data).finish();
}

test("the resolver gives host and port of SRV records", async () => {
  const server = dgram.createSocket("udp4", (query, { port, address }) =>
    server.send(answerTo(query), port, address),
  );
  await once(server.bind(0, "127.0.0.1"), "listening");
  const servers = dns.promises.getServers();
  onTestFinished(() => {
    dns.promises.setServers(servers);
    server.close();
  });
  dns.promises.setServers([`127.0.0.1:${server.address().port}`]);
  const found = await nodeResolver.listTargets("_raft._tcp.test");
  expect(found).toEqual([{ host: "n1.test", port: 7400 }]);
});

test("a host is reached at its second address when nobody listens at the first", async () => {
  const quiet = () => ({ onData: vi.fn(), onDrain: vi.fn(), onClose: vi.fn() });
  const listener = await nodeNetwork.listen({ host: "127.0.0.1", port: 0 }, quiet);
  onTestFinished(() => listener.close());
  const addresses = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
  const answer = (_host: string, _options: object, done: () => void) =>
    process.nextTick(done, null, addresses);
  const lookup = vi.spyOn(dns, "lookup").mockImplementation(answer as never);
  onTestFinished(() => lookup.mockRestore());
  const connection = await nodeNetwork.connect({ ...listener.address, host: "n1.test" }, quiet);
  connection.destroy();
  expect(connection.remote).toMatch(/^127\.0\.0\.1:/);
});
