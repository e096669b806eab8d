// A ticket says nothing of the authorities of its client: only a full handshake looks at their ends.

import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { expect, onTestFinished, test, vi } from "vitest";
import { systemClock, type TlsRules } from "../../../src/base/index.ts";
import { TlsDoor } from "../../../src/base/node-tls.ts";
import { alice, authority, renewed, server } from "../../support/certificates.ts";

/** Whether each connection, 25 minutes behind the last and with its ticket, was resumed. */
async function resumptions(
  clientCertificate: TlsRules["clientCertificate"],
  maxVersion: tls.SecureVersion,
): Promise<boolean[]> {
  let nowMs = 0;
  const clock = vi.spyOn(systemClock, "elapsedMs").mockImplementation(() => nowMs);
  const material = { ...server, ca: authority };
  const door = new TlsDoor({ material, versionMin: "TLSv1.2", clientCertificate });
  door.setMaterial({ ...renewed, ca: authority });
  const listener = net.createServer({ pauseOnConnect: true }, (socket) =>
    door.handle(socket, { done: (secure) => secure.end("hello"), failed: () => socket.destroy() }),
  );
  onTestFinished(() => {
    clock.mockRestore();
    listener.close();
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  const { port } = listener.address() as net.AddressInfo;
  const options = { port, host: "127.0.0.1", ca: authority, ...alice, maxVersion };
  const resumed: boolean[] = [];
  const serials = new Set<string>();
  let session: Buffer | undefined;
  for (; resumed.length < 5; nowMs += 25 * 60_000) {
    const peer = tls.connect({ ...options, session }).on("session", (given) => {
      session = given;
    });
    await once(peer, "secureConnect");
    resumed.push(peer.isSessionReused());
    if (!peer.isSessionReused()) serials.add(peer.getPeerCertificate().serialNumber);
    await once(peer.resume(), "close");
  }
  // The pair that was set last stays.
  expect(serials.size).toBe(1);
  return resumed;
}

test.each([
  ["required", "TLSv1.2"],
  ["required", "TLSv1.3"],
  ["optional", "TLSv1.3"],
] as const)("%s, %s: ticket after ticket lasts an hour at most", async (asked, version) => {
  expect(await resumptions(asked, version)).toEqual([false, true, true, false, true]);
});

test("where no certificate is asked for, tickets go on", async () => {
  expect(await resumptions("none", "TLSv1.3")).toEqual([false, true, true, true, true]);
});
