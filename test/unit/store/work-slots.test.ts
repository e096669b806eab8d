import { expect, test } from "vitest";
import { WorkSlots } from "../../../src/store/work-slots.ts";

test("who comes while a slot is handed over waits its turn", async () => {
  const slots = new WorkSlots(1);
  const used: number[] = [];
  const work = async () => void used.push(slots.used);
  const first = Promise.resolve();
  await Promise.all([slots.run(() => first), slots.run(work), first.then(() => slots.run(work))]);
  expect([...used, slots.used]).toEqual([1, 1, 0]);
});
