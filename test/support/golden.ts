// Data directories that frozen builds left (test/fixtures), and what their sessions are owed
// (scripts/make-data-dir.mjs).

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { gunzipSync } from "node:zlib";
import mqtt, { type MqttClient } from "mqtt";
import { expect } from "vitest";

export function unpack(fixture: string, dataDir: string): void {
  const packed = readFileSync(new URL(`../fixtures/${fixture}`, import.meta.url));
  const files: Record<string, string> = JSON.parse(gunzipSync(packed).toString());
  for (const [path, content] of Object.entries(files)) {
    mkdirSync(dirname(join(dataDir, path)), { recursive: true, mode: 0o700 });
    writeFileSync(join(dataDir, path), Buffer.from(content, "base64"), { mode: 0o600 });
  }
}

/** Connects and collects: what is owed, however long it takes, and until nothing has come for a while. */
export async function collect(
  port: number,
  clientId: string,
  { owed = 0, subscribe }: { readonly owed?: number; readonly subscribe?: string } = {},
): Promise<{ client: MqttClient; got: string[] }> {
  const got: string[] = [];
  let lastMs = Date.now();
  const client = mqtt.connect({
    ...{ host: "127.0.0.1", port, clientId, protocolVersion: 5, reconnectPeriod: 0 },
    ...{ clean: false, properties: { sessionExpiryInterval: 31_536_000 } },
  });
  client.on("message", (_, payload) => {
    got.push(payload.toString());
    lastMs = Date.now();
  });
  await new Promise<void>((resolve, reject) => {
    client.once("connect", () => resolve());
    client.once("error", reject);
  });
  if (subscribe !== undefined) await client.subscribeAsync(subscribe, { qos: 1 });
  await expect.poll(() => got.length, { timeout: 20_000 }).toBeGreaterThanOrEqual(owed);
  await expect.poll(() => Date.now() - lastMs, { timeout: 20_000 }).toBeGreaterThan(400);
  return { client, got };
}

const values = (from: number, to: number): string[] =>
  Array.from({ length: to - from }, (_, n) => `value ${from + n}`);
const numberOf = (value: string): number => Number(value.split(" ")[1]);
/** In order of their numbers: the client tells of QoS 2 messages when they are released. */
export const metricsOf = (got: readonly string[]): string[] =>
  got.filter((value) => value.startsWith("value")).sort((a, b) => numberOf(a) - numberOf(b));

/** Each session gets what it is owed, and one more message behind it. */
export async function expectGoldenContents(port: number): Promise<void> {
  const half = await collect(port, "half", { owed: 40 });
  // What it had not acknowledged before the end comes again.
  expect(half.got.slice(-40)).toEqual(values(80, 120));
  const none = await collect(port, "none", { owed: 125 });
  expect(metricsOf(none.got)).toEqual(values(0, 120));
  expect(none.got.filter((value) => value.startsWith("job")).sort()).toEqual(
    Array.from({ length: 5 }, (_, n) => `job ${n}`),
  );
  const fresh = await collect(port, "fresh", { owed: 5, subscribe: "state/+" });
  expect(fresh.got.sort()).toEqual(Array.from({ length: 5 }, (_, n) => `kept ${n}`));
  // It goes on, in a generation of today's layout.
  await fresh.client.publishAsync("metrics/host1/cpu/1", "value 120", { qos: 1 });
  await expect.poll(() => metricsOf(none.got).at(-1)).toBe("value 120");
  const endedMs = performance.now();
  for (const { client } of [half, none, fresh]) await client.endAsync();
  // Sessions write down what was acknowledged to them within about 50 ms.
  await expect.poll(() => performance.now() - endedMs).toBeGreaterThan(500);
}
