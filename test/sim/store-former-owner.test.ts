// What a node sends for a publisher that has gone on at another node meanwhile.

import { expect, test, vi } from "vitest";
import type { LocalStore } from "../../src/store/index.ts";
import { LedLog } from "../../src/store/log-replica.ts";
import { ReplicaThree } from "../support/replica-three.ts";
import { append, appendRequest } from "../support/store-calls.ts";

const withinMs = 60_000;
const incarnation = 1;

test("late writes of a former owner are refused, and what others send behind them is taken", async () => {
  const three = new ReplicaThree("former owner");
  const { clock } = three.world;
  const run = <T>(promise: Promise<T>): Promise<T> => clock.complete(promise, withinMs);
  try {
    const late = await run(three.open());
    const other = three.machines[1]?.process?.store as LocalStore;
    const [former, owner] = [5, 7].map((ownerEpoch) => ({ incarnation, ownerEpoch }));
    if (former === undefined || owner === undefined) throw new Error("two owners");
    await run(late.evidence.open("p", former));
    await run(other.evidence.open("p", owner));
    // Its new owner has nothing under way: whoever leads looks up who it is.
    other.evidence.close("p", owner);
    await clock.advance(1_000);
    const item = (ownerEpoch: number) => ({ evidence: { incarnation, ownerEpoch, packetId: 1 } });
    const refused = append(late, appendRequest("t", "late", item(5))).catch(({ code }) => code);
    const following = append(late, appendRequest("t", "following")).catch(({ code }) => code);
    const isNeighbour = (name: string) => late.shardOf("t", name) === late.shardOf("t", "p");
    const publisher = [..."qrstuvwxyz"].find(isNeighbour) as string;
    const behind = append(late, appendRequest("t", "another", { publisher }));
    expect(await run(refused)).toBe("STORE_OWNER_FENCED");
    expect(await run(following)).toBe("STORE_OWNER_FENCED");
    expect(await run(behind)).toMatchObject({ kind: "stored" });
  } finally {
    three.close();
  }
});

test("nobody is fenced by a claim that is not in the log: the next leader would not know", async () => {
  const three = new ReplicaThree("claim to come");
  const { clock } = three.world;
  const run = <T>(promise: Promise<T>): Promise<T> => clock.complete(promise, withinMs);
  const prepare = vi.spyOn(LedLog.prototype, "prepare");
  try {
    const store = await run(three.open());
    const owner = { incarnation, ownerEpoch: 5 };
    await run(store.evidence.open("p", owner));
    const leader = prepare.mock.contexts.at(-1) as LedLog;
    // Its batch waits for the rows of other publishers.
    const item = { publisher: "p", incarnation, ownerEpoch: 7, packetId: 0 };
    await run(leader.prepare([{ kind: "claim", item }])!);
    const first = appendRequest("t", "first", { evidence: { ...owner, packetId: 1 } });
    expect(await run(append(store, first))).toMatchObject({ kind: "stored" });
  } finally {
    prepare.mockRestore();
    three.close();
  }
});
