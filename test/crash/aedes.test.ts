import { fileURLToPath } from "node:url";
import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { isLong } from "../support/amount.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";
import { ackedPerRoundMin, type RoundsResult, runRounds } from "./aedes-rounds.ts";

const pathOf = (path: string): string => fileURLToPath(new URL(path, import.meta.url));
const ours = pathOf(isLong ? "../../examples/aedes.mjs" : "programs/aedes-small.mjs");
const level = pathOf("programs/aedes-level.mjs");

function run(host: string, qos: 1 | 2, rounds: number): Promise<RoundsResult> {
  // What the other one loses never comes, and is only told: figures are taken from the long suite.
  const patience = host === level && !isLong ? { lostAfterMs: 1000 } : {};
  return withTemporaryFolder((cwd) =>
    runRounds({ host, cwd, rounds, random: new SeededRandom(qos), qos, ...patience }),
  );
}

for (const qos of [1, 2] as const) {
  const rounds = isLong || qos === 1 ? 20 : 6;
  test(`${rounds} rounds of kill -9 under Aedes lose nothing acknowledged at QoS ${qos} and keep the order`, async () => {
    const result = await run(ours, qos, rounds);
    console.log(`flagstone/aedes, QoS ${qos}: ${JSON.stringify(result)}`);
    const { acked, lost, outOfOrder } = result;
    expect(acked).toBeGreaterThanOrEqual(rounds * ackedPerRoundMin);
    expect({ lost, outOfOrder }).toEqual({ lost: 0, outOfOrder: 0 });
  });

  const roundsBeside = isLong ? rounds : 1;
  test(`the same rounds run with aedes-persistence-level at QoS ${qos}, for comparison`, async () => {
    const result = await run(level, qos, roundsBeside);
    // What it loses is its own; docs/operating/aedes.md has the figures.
    console.log(`aedes-persistence-level, QoS ${qos}: ${JSON.stringify(result)}`);
    expect(result.acked).toBeGreaterThanOrEqual(roundsBeside * ackedPerRoundMin);
  });
}
