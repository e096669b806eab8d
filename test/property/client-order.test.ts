import * as fc from "fast-check";
import { expect, test } from "vitest";
import { Slices } from "../../src/base/index.ts";
import { ClientOrder, changesAtOnceMax } from "../../src/session/inspect/client-order.ts";
import { amount } from "../support/amount.ts";

class Rows {
  readonly names: string[] = [];
  readonly order = new ClientOrder(this);
  readCount = 0;

  constructor(names: readonly string[] = []) {
    for (const [row, name] of names.entries()) this.set(row, name);
  }

  get rowsEnd(): number {
    return this.names.length;
  }

  clientOf(row: number): string {
    this.readCount++;
    return this.names[row] ?? "";
  }

  set(row: number, name: string): void {
    this.names[row] = name;
    this.order.changed(row);
  }

  list(after = ""): string[] {
    return [...this.order.from((name) => name > after)].map((row) => this.names[row] as string);
  }
}

test("sessions that come and go between looks are in order, each once", async () => {
  const name = fc.constantFrom("", "a", "a1", "a10", "a2", "b", "B", "é", "z");
  const step = fc.tuple(fc.nat(9), name, fc.option(name, { freq: 2 }));
  await fc.assert(
    fc.property(fc.array(step, { minLength: 20 }), (steps) => {
      const rows = new Rows();
      for (const [row, clientId, after] of steps) {
        rows.set(row, rows.names.includes(clientId) ? "" : clientId);
        if (after === null) continue;
        expect(rows.list(after)).toEqual(rows.names.filter((each) => each > after).sort());
      }
    }),
    { numRuns: amount(200, 2000) },
  );
});

test("one session more of very many is compared with a few of them", () => {
  const rows = new Rows(Array.from({ length: 4096 }, (_, n) => `c${n}`));
  rows.list();
  rows.readCount = 0;
  rows.set(9, "c17/");
  expect(rows.list("c17")[0]).toBe("c17/");
  expect(rows.readCount).toBeLessThan(100);
});

test("a walk passes over a row that has gone to another session since it began", () => {
  const rows = new Rows(["b", "c", "d"]);
  const seen: string[] = [];
  for (const row of rows.order.from(() => true)) {
    seen.push(rows.clientOf(row));
    rows.set(1, "a");
    expect(rows.list()).toEqual(["a", "b", "d"]);
  }
  expect(seen).toEqual(["b", "d"]);
});

const crowd = Array.from({ length: changesAtOnceMax + 1 }, (_, n) => `c${(n * 7919) % 10_007}`);

test("sessions that come and go while very many are sorted are in order, each once", async () => {
  const change = fc.tuple(fc.nat(crowd.length + 9), fc.constantFrom("", "a", "c5", "z"));
  const turn = fc.record({
    changes: fc.array(change, { maxLength: 3 }),
    isListed: fc.constantFrom(false, false, false, false, false, true),
  });
  const property = fc.asyncProperty(fc.array(turn, { maxLength: 20 }), async (turns) => {
    const rows = new Rows(crowd);
    const check = () => expect(rows.list().join()).toBe(rows.names.filter(Boolean).sort().join());
    const left = [...turns];
    const slices = new Slices(1, async () => {
      const { changes = [], isListed = false } = left.shift() ?? {};
      for (const [row, name] of changes) rows.set(row, name && `${name}/${row}`);
      if (isListed) check();
    });
    await Promise.all([rows.order.prepare(slices), rows.order.prepare(slices)]);
    check();
  });
  await fc.assert(property, { numRuns: amount(30, 300) });
});
