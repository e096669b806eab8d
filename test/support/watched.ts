// A conversation with a launched broker that cannot hang. MQTT.js keeps a publish pending for ever when
// its connection ends, and `expect.poll` waits for its function: a broker that has stopped would show
// as nothing but the timeout of the test.

import { type BrokerProcess, formatExit } from "./broker-process.ts";

/** Says what is waited for from now on. */
export type AtStage = (stage: string) => void;

/** Far above `mqtt.publishWait`, and what a busy disk adds to it. */
const stageMsMax = 30_000;
const outputCharactersMax = 16_000;

/**
 * Rejects when the broker ends, when a stage takes too long, or when `converse` does: with the stage
 * and the last that the broker has printed.
 */
export async function watched(
  broker: BrokerProcess,
  converse: (at: AtStage) => Promise<void>,
): Promise<void> {
  let stage = "the beginning";
  let timer: NodeJS.Timeout | undefined;
  const stuck = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error(`nothing for ${stageMsMax} ms`)), stageMsMax);
  });
  const ended = broker.exited.then((exit): never => {
    throw new Error(`the broker has ended (${formatExit(exit)})`);
  });
  const at: AtStage = (next) => {
    stage = next;
    timer?.refresh();
  };
  try {
    await Promise.race([converse(at), stuck, ended]);
  } catch (cause) {
    const output = broker.output().slice(-outputCharactersMax);
    throw new Error(`at ${stage}: ${cause}\n${output}`, { cause });
  } finally {
    clearTimeout(timer);
    timer = undefined;
  }
}
