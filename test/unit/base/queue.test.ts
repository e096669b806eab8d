// The queue beside an array.

import { expect, test } from "vitest";
import { Queue } from "../../../src/base/index.ts";
import { collectGarbage } from "../../support/garbage.ts";

test("every order of seven pushes, unshifts and shifts gives what an array gives", () => {
  for (let order = 0; order < 3 ** 7; order++) {
    const queue = new Queue<number>();
    const array: number[] = [];
    const got: unknown[] = [];
    const wanted: unknown[] = [];
    for (const [item, step] of [...order.toString(3).padStart(7, "0")].entries()) {
      for (const each of [queue, array]) {
        if (step === "0") each.push(item);
        else if (step === "1") each.unshift(item);
        else (each === queue ? got : wanted).push(each.shift());
      }
      got.push(queue.size, queue.first);
      wanted.push(array.length, array[0]);
    }
    expect(got.join()).toBe(wanted.join());
  }
});

test.each(["push", "unshift"] as const)("an emptied queue keeps no room of its %s", (add) => {
  const count = 100_000;
  const queues = Array.from({ length: 20 }, () => new Queue<number>());
  collectGarbage();
  const beforeBytes = process.memoryUsage().heapUsed;
  for (const queue of queues) {
    for (let item = 0; item < count; item++) queue[add](item);
    while (queue.size > 0) queue.shift();
  }
  collectGarbage();
  expect((process.memoryUsage().heapUsed - beforeBytes) / queues.length).toBeLessThan(count);
  for (const queue of queues) queue[add](7);
  expect(queues.map((queue) => queue.shift())).toEqual(queues.map(() => 7));
});
