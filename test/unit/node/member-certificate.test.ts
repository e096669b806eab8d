import { X509Certificate } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test, vi } from "vitest";
import {
  type Clock,
  nodeNetwork,
  SimClock,
  silentLogger,
  systemClock,
} from "../../../src/base/index.ts";
import { memberNetwork } from "../../../src/node/cluster/settings.ts";
import type { Settings } from "../../../src/node/config/keys.ts";
import { CertificateWatch, checkedExpiryMs } from "../../../src/node/security/certificates.ts";
import { memberCertificateFaults } from "../../../src/node/security/member-certificate.ts";
import type { NamedConnection } from "../../../src/raft/host/stream-transport.ts";
import {
  alice,
  authority as ofListeners,
  server,
  signedByWeak,
  weak,
} from "../../support/certificates.ts";
import {
  authority,
  node1Certificate,
  node1Key,
  node2Certificate,
  node2Key,
} from "../../support/raft-certificates.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const good = { node: "node1", cert: node1Certificate, ca: authority, year: 2030 };

function faultsOf(other: Partial<typeof good>): string[] {
  const { node, cert, ca, year } = { ...good, ...other };
  const tls = { cert: "own.pem", key: "own.key", ca: "ca.pem" };
  return memberCertificateFaults({ node, tls }, { cert, key: "", ca }, Date.UTC(year, 0));
}

test("a certificate is good if any of the authorities has signed it", () => {
  expect(faultsOf({})).toEqual([]);
  expect(faultsOf({ ca: ofListeners + authority })).toEqual([]);
});

test.each([
  ["expired at 21", { year: 2200 }],
  ["is not valid before 20", { year: 2000 }],
  ['is not signed by the authority in "ca.pem"', { ca: ofListeners }],
  ["is not signed by the authority", { cert: node1Certificate + authority, ca: ofListeners }],
  ["names node1, not node3", { node: "node3" }],
  ["is not valid for clients", { node: "localhost", cert: server.cert, ca: ofListeners }],
  ["is not valid for servers", { node: "alice", cert: alice.cert, ca: ofListeners }],
])("a certificate that members would refuse is told: %s", (said, other) => {
  expect(faultsOf(other)[0]).toContain(`the certificate in "own.pem" ${said}`);
});

test("a key that is too weak is told, be it the member's or its authority's", () => {
  const tls = { cert: "own.pem", key: "own.key", clientCa: "" };
  expect(() => checkedExpiryMs(tls, { ...weak, ca: undefined })).toThrow(/own\.pem.*key too small/);
  const [fault] = faultsOf({ cert: signedByWeak, ca: weak.cert });
  expect(fault).toContain("an authority whose key has fewer than 2048 bits");
});

/** `node1`'s files, as the member `node`. */
async function openNetwork(folder: string, node: string, clock: Clock = systemClock) {
  const tls = { cert: join(folder, "cert"), key: join(folder, "key"), ca: join(folder, "ca") };
  const write = (cert: string, key: string): void => {
    writeFileSync(tls.cert, cert, { mode: 0o644 });
    writeFileSync(tls.key, key, { mode: 0o600 });
  };
  write(node1Certificate, node1Key);
  writeFileSync(tls.ca, authority, { mode: 0o644 });
  const logger = { ...silentLogger, warn: vi.fn(), error: vi.fn() };
  const watch = new CertificateWatch(clock, logger);
  onTestFinished(() => watch.close());
  const settings = { cluster: { node, tls } } as Settings;
  const network = await memberNetwork(settings, { network: nodeNetwork, clock, logger }, watch);
  return { network, watch, logger, write };
}

test("a start warns of such a certificate, and goes on", () =>
  withTemporaryFolder(async (folder) => {
    const { logger } = await openNetwork(folder, "node3");
    const reason = expect.stringContaining("names node1, not node3");
    expect(logger.warn.mock.calls).toEqual([["cluster.certificate_unfit", { reason }]]);
  }));

test("a renewed certificate is shown from then on, by who dials and by who is dialled", () =>
  withTemporaryFolder(async (folder) => {
    const { network, watch, write } = await openNetwork(folder, "node2");
    const shown: unknown[] = [];
    const open = (connection: NamedConnection) => {
      shown.push(connection.peerNames);
      onTestFinished(() => connection.destroy());
      return { onData: () => undefined, onDrain: () => undefined, onClose: () => undefined };
    };
    const listener = await network.listen({ host: "127.0.0.1", port: 0 }, open);
    onTestFinished(() => listener.close());
    const meet = async (): Promise<unknown[]> => {
      await network.connect(listener.address, open);
      await vi.waitUntil(() => shown.length === 2, 5000);
      return shown.splice(0);
    };
    expect(await meet()).toEqual([["node1"], ["node1"]]);
    write(node2Certificate, node2Key);
    expect(await watch.look()).toEqual(["cluster.tls"]);
    expect(await meet()).toEqual([["node2"], ["node2"]]);
    write(node1Certificate, node1Key);
    await watch.look();
    expect(() => watch.demandGood()).toThrow("names node1, not node2");
    expect(await meet()).toEqual([["node2"], ["node2"]]);
  }));

test("one that is not valid yet is told once, and taken when its time has come", () =>
  withTemporaryFolder(async (folder) => {
    const validMs = Date.parse(new X509Certificate(node2Certificate).validFrom);
    let nowMs = validMs - 1000;
    const clock = new SimClock();
    vi.spyOn(clock, "wallUs").mockImplementation(() => nowMs * 1000);
    const { watch, logger, write } = await openNetwork(folder, "node2", clock);
    write(node2Certificate, node2Key);
    expect([await watch.look(), await watch.look()]).toEqual([[], []]);
    expect(logger.error).toHaveBeenCalledOnce();
    nowMs = validMs;
    expect(await watch.look()).toEqual(["cluster.tls"]);
  }));
