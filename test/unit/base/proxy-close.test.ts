// Sockets that wait for their PROXY header have no owner but the listener.

import { once } from "node:events";
import net from "node:net";
import { expect, onTestFinished, test } from "vitest";
import { type ByteConnection, nodeNetwork } from "../../../src/base/index.ts";

test("a listener that closes lets go of those without a header; connections live on", async () => {
  const host = "127.0.0.1";
  const accepted: ByteConnection[] = [];
  const ignore = () => undefined;
  const accept = (connection: ByteConnection) => {
    accepted.push(connection);
    return { onData: ignore, onDrain: ignore, onClose: ignore };
  };
  const proxy = { trusts: () => true, headerWaitMs: 600_000, waitingMax: 10 };
  const listener = await nodeNetwork.listen({ host, port: 0 }, accept, { proxy });
  const dial = async () => {
    const socket = net.connect(listener.address);
    onTestFinished(() => void socket.destroy());
    await once(socket, "connect");
    return socket;
  };
  const [silent, served] = [await dial(), await dial()];
  served.write("PROXY TCP4 203.0.113.7 10.0.0.1 50312 1883\r\n");
  await expect.poll(() => accepted.length).toBe(1);
  await listener.close();
  await expect.poll(() => silent.destroyed).toBe(true);
  accepted[0]?.write(Buffer.from("still here"));
  expect(String(await once(served, "data"))).toBe("still here");
});
