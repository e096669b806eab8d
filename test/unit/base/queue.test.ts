// The queue beside an array.

import { expect, test } from "vitest";
import { Queue } from "../../../src/base/index.ts";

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
