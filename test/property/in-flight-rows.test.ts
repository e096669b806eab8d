// The rows of a session's in-flight records against a plain model, under writes that fail or are cut
// off anywhere, and resumes from whatever is stored.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import {
  entriesOf,
  type InFlight,
  InFlightTable,
  recordOf,
} from "../../src/session/core/in-flight.ts";
import { sentEntry } from "../../src/session/core/plain-in-flight.ts";
import { decodeCursor } from "../../src/session/core/records.ts";
import { sessionKeys } from "../../src/session/keys.ts";
import { changeWrites, inFlightOf } from "../../src/session/stored-session.ts";
import type { MapWrite } from "../../src/store/index.ts";

const keys = sessionKeys("c");
const rowRecordsMax = 3;

/** Message n has time n and packet id n. */
class Model {
  table = new InFlightTable(rowRecordsMax);
  readonly #rows = new Map<string, Buffer>();
  /** Dispatched and not finished. */
  readonly #owed = new Set<number>();
  /** At QoS 2 it may have been sent: it must never be dispatched anew. */
  readonly #bound = new Set<number>();
  #dispatched = 0;
  #written: (() => void) | undefined;

  send(choice: number): void {
    const packetId = ++this.#dispatched;
    if (this.table.hasAny(packetId, 1) || this.#bound.has(packetId)) return;
    // Some were acked without a record.
    if (choice % 7 === 0) this.table.takeSendNumbers(1);
    const ref = { shard: 1, generation: 1, stream: 1, timeUs: packetId };
    const identifiers = choice % 11 === 0 ? Array(9).fill(1) : [];
    const sendNumber = this.table.takeSendNumbers(1);
    this.table.add(sentEntry({ packetId, sendNumber, ref, identifiers, sizeBytes: 1 }));
    this.#owed.add(packetId);
  }

  release(choice: number): void {
    const entry = this.#pick(choice);
    if (entry === undefined) return;
    entry.stage = "released";
    this.table.changed(entry);
  }

  finish(choice: number): void {
    const entry = this.#pick(choice);
    if (entry === undefined) return;
    this.table.remove(entry);
    this.#owed.delete(entry.packetId);
  }

  /** It fails behind so many rows, and is settled before the next. */
  write(choice: number): void {
    this.#written?.();
    const changes = this.table.collect();
    const cursor = { positions: new Map([[1, this.#dispatched]]), dropped: 0 };
    const writes = changeWrites(keys, { changes, cursor, jobs: [], ids: undefined });
    const cut = choice % 2 === 0 ? undefined : (choice >> 1) % (writes.length + 1);
    for (const write of writes.slice(0, cut)) this.#apply(write);
    this.#written = () => this.table.failed(changes);
    if (cut !== undefined) return;
    this.#written = () => {
      for (const { entry } of changes.rows.flatMap(({ puts }) => puts)) {
        entry.bound = true;
        this.#bound.add(entry.packetId);
      }
    };
    const stored = this.#stored().map(({ sendNumber, record }) => [sendNumber, record]);
    expect(stored).toEqual([...this.table.values()].map((one) => [one.sendNumber, recordOf(one)]));
  }

  /** What has no record is dispatched again, up to the last that has one: none is held here. */
  resume(): void {
    this.#written = undefined;
    this.table = new InFlightTable(rowRecordsMax);
    for (const entry of entriesOf(this.#stored(), false)) {
      this.table.restore(entry);
      this.#bound.add(entry.packetId);
    }
    this.#dispatched = this.#cursor();
    while (this.#dispatched < Math.max(...this.#bound)) this.send(1);
  }

  #apply({ key, value, isNew }: MapWrite): void {
    if (isNew) expect(this.#rows.has(key)).toBe(false);
    if (value === undefined) this.#rows.delete(key);
    else this.#rows.set(key, Buffer.from(value));
    const recorded = new Set(this.#stored().map(({ record }) => record.packetId));
    const lost = [...this.#owed].filter((id) => !recorded.has(id) && id <= this.#cursor());
    const twice = [...this.#bound].filter((id) => !recorded.has(id) && id > this.#cursor());
    expect({ lost, twice }).toEqual({ lost: [], twice: [] });
  }

  #pick(choice: number): InFlight | undefined {
    return [...this.table.values()][choice % this.table.size];
  }

  #cursor(): number {
    const row = this.#rows.get(keys.cursor);
    return row === undefined ? 0 : decodeCursor(row).positions.get(1)!;
  }

  #stored() {
    const outs = [...this.#rows.keys()].filter((key) => key.startsWith(keys.outPrefix)).sort();
    return outs.flatMap((key) => inFlightOf({ key, value: this.#rows.get(key)! }));
  }
}

test("whole writes store the table; cut ones lose no message, and have none sent anew", async () => {
  const verb = fc.constantFrom("send", "send", "release", "finish", "write", "write", "resume");
  const steps = fc.array(fc.tuple(verb, fc.nat(999)), { minLength: 40, maxLength: 80 });
  await fc.assert(
    fc.property(steps, (all) => {
      const model = new Model();
      for (const [name, choice] of all) model[name](choice);
    }),
    { numRuns: 1_500 },
  );
});
