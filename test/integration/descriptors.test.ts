// A launched node that can open no file for a while, as in a storm of connections.

import { execFileSync } from "node:child_process";
import { SignJWT } from "jose";
import { expect, test } from "vitest";
import { type BrokerProcess, startBroker } from "../support/broker-process.ts";
import { subscribe5 } from "../support/mqtt-bytes.ts";
import { Receiver } from "../support/numbered-run.ts";
import { RawClient } from "../support/raw-client.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const set = (...keys: string[]): string[] => keys.flatMap((key) => ["--set", key]);

function takeDescriptors({ pid }: BrokerProcess): void {
  execFileSync("prlimit", ["--pid", `${pid}`, "--nofile=3:"]);
}

test("a node without descriptors from its first second on goes on telling of itself", () =>
  withTemporaryFolder(async (dataDir) => {
    const args = ["--admin-port", "0", ...set("protection.sysInterval=1s")];
    await using broker = await startBroker({ dataDir, args });
    await using client = await RawClient.open(broker.port);
    await client.connect();
    const receiver = new Receiver();
    receiver.attach(client);
    takeDescriptors(broker);
    client.send(subscribe5(1, [["$SYS/broker/uptime", 0]]));
    await receiver.until(3);
  }));

test("a node without descriptors lets the first token in", () =>
  withTemporaryFolder(async (dataDir) => {
    const secret = "s".repeat(32);
    const keys = ["chain=[jwt,anonymous]", "jwt.algorithms=[HS256]"];
    const args = set(...keys.map((key) => `authentication.${key}`));
    const env = { FLAGSTONE__AUTHENTICATION__JWT__SECRET: secret };
    await using broker = await startBroker({ dataDir, args, env });
    await using client = await RawClient.open(broker.port);
    // Connections are accepted in order.
    await using later = await RawClient.open(broker.port);
    await later.connect({ clientId: "later" });
    takeDescriptors(broker);
    const token = await new SignJWT({ sub: "ada" })
      .setProtectedHeader({ alg: "HS256" })
      .setExpirationTime("1h")
      .sign(Buffer.from(secret));
    const connack = await client.connect({ username: "ada", password: Buffer.from(token) });
    expect(connack.reasonCode).toBe(0);
  }));
