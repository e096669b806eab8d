// Faults that users of MQTT brokers have met, against the launched broker (docs/reported-faults.md):
// a start on very many messages that wait. The long form has the reported 10,000,000, and the 10 s.

import { readFile } from "node:fs/promises";
import { expect, test } from "vitest";
import { isLong } from "../../support/amount.ts";
import { collectedHeapBytes, withInspector } from "../../support/heap-size.ts";
import { LaunchedBroker } from "../../support/launched-broker.ts";
import { puback, publish, subscribe5 } from "../../support/mqtt-bytes.ts";
import { defaultFiles } from "../../support/small-files.ts";

const count = isLong ? 10_000_000 : 150_000;
const batchCount = 5_000;
const payloadOf = (n: number): string => `${n}`.padEnd(100);

/** The most that the process ever held: what the limit of a container would have ended it for. */
async function peakBytes(pid: number): Promise<number> {
  const status = await readFile(`/proc/${pid}/status`, "utf8");
  return Number(/VmHWM:\s*(\d+)/.exec(status)?.[1]) * 1024;
}

async function fill(broker: LaunchedBroker): Promise<void> {
  const { client } = await broker.connect("p", { level: 4 });
  for (let from = 0; from < count; from += batchCount) {
    const batch = Array.from({ length: batchCount }, (_, at) =>
      publish(`t/${at % 100}`, payloadOf(from + at), { qos: 1, id: at + 1 }),
    );
    const last = puback(batchCount);
    await new Promise<void>((resolve) => {
      client.handle(({ bytes }) => {
        if (bytes.equals(last)) resolve();
      });
      client.send(Buffer.concat(batch));
    });
  }
}

test(`R93: with ${count} messages for an absent client a start fits into 512 MB`, async () => {
  await using broker = await LaunchedBroker.open([], withInspector, defaultFiles);
  const { client } = await broker.resume("s");
  client.send(subscribe5(1, [["t/#", 1]]));
  await client.expect("suback");
  client.drop();
  const emptyBytes = await collectedHeapBytes(broker.process);
  await fill(broker);
  for (const end of ["kill", "stop"] as const) {
    await broker.restart(end);
    const { readyMs, pid } = broker.process;
    const { client: back } = await broker.resume("s");
    expect((await back.expect("publish")).payload.toString()).toBe(payloadOf(0));
    const grownBytes = (await collectedHeapBytes(broker.process)) - emptyBytes;
    const heldBytes = await peakBytes(pid);
    if (isLong) console.log({ end, readyMs, heldBytes, grownBytes });
    // Time means something only where the test has the machine for itself.
    if (isLong) expect(readyMs, end).toBeLessThan(10_000);
    expect(heldBytes, end).toBeLessThan(512e6);
    // The short form would fit with all its messages in memory: not even a small object for each.
    expect(grownBytes / count, end).toBeLessThan(24);
    back.drop();
  }
});
