import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test, vi } from "vitest";
import { nodeNetwork, silentLogger, systemClock } from "../../../src/base/index.ts";
import { memberNetwork } from "../../../src/node/cluster/settings.ts";
import type { Settings } from "../../../src/node/config/keys.ts";
import { memberCertificateFaults } from "../../../src/node/security/member-certificate.ts";
import { alice, authority as ofListeners, server } from "../../support/certificates.ts";
import { authority, node1Certificate, node1Key } from "../../support/raft-certificates.ts";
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

test("a start warns of such a certificate, and goes on", () =>
  withTemporaryFolder(async (folder) => {
    const tls = { cert: join(folder, "cert"), key: join(folder, "key"), ca: join(folder, "ca") };
    writeFileSync(tls.cert, node1Certificate);
    writeFileSync(tls.key, node1Key);
    writeFileSync(tls.ca, authority);
    const logger = { ...silentLogger, warn: vi.fn() };
    const settings = { cluster: { node: "node3", tls } } as Settings;
    await memberNetwork(settings, { network: nodeNetwork, clock: systemClock, logger });
    const reason = expect.stringContaining("names node1, not node3");
    expect(logger.warn.mock.calls).toEqual([["cluster.certificate_unfit", { reason }]]);
  }));
