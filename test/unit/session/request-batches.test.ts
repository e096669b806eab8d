import { expect, test } from "vitest";
import { RequestBatches } from "../../../src/session/request-batches.ts";

test("a batch is of one kind, takes nobody once it has begun, and fails alone", async () => {
  const batches = new RequestBatches();
  const served: string[] = [];
  let late: Promise<readonly string[]> | undefined;
  const serve = async (all: readonly string[]): Promise<string[]> => {
    served.push(all.join(""));
    if (all.includes("e")) late = batches.join("one", ["f"], serve);
    if (all.includes("d")) throw new Error("no commit");
    return all.map((item) => item.toUpperCase());
  };
  const results = await Promise.all([
    batches.join("one", ["a"], serve),
    batches.join("one", ["b", "c"], serve),
    batches.join("other", ["d"], serve).catch(() => "failed"),
    batches.join("one", ["e"], serve),
  ]);
  expect([...results, await late]).toEqual([["A"], ["B", "C"], "failed", ["E"], ["F"]]);
  expect(served).toEqual(["abc", "d", "e", "f"]);
});
