import { describe, expect, test } from "vitest";
import { SeededRandom } from "../../../src/base/index.ts";
import type { ResidualPattern } from "../../../src/store/core/structure.ts";
import { mayMatch, summarize, summaryBytesMax } from "../../../src/store/layout/summary.ts";
import type { TtvBatch } from "../../../src/store/layout/ttv-view.ts";
import { blockOf, makeTtv } from "./blocks.ts";

/** Blocks of 256 TTVs over `hosts` hosts with 4 units each, as messages would arrive. */
const blocks = (count: number, hosts: number): TtvBatch[] => {
  const random = new SeededRandom(`hosts ${hosts}`);
  return Array.from({ length: count }, () =>
    blockOf(
      Array.from({ length: 256 }, (_, index) =>
        makeTtv({ topic: `m/h${random.below(hosts)}/cpu/${random.below(4)}`, timeUs: index + 1 }),
      ),
    ),
  );
};

/** Blocks read, and of them blocks with a match. */
const readCounts = (
  batches: TtvBatch[],
  residual: ResidualPattern,
): [read: number, hit: number] => {
  const read = batches.filter((batch) => mayMatch(summarize(batch), residual));
  return [read.length, read.filter((batch) => batch.matchVarying(residual).length > 0).length];
};

describe("summary", () => {
  test("a filter for one of 10,000 hosts passes over nearly all blocks", () => {
    const batches = blocks(400, 10_000);
    const [read, hit] = readCounts(batches, ["h77", "+"]);
    expect(hit).toBeGreaterThan(0);
    expect(batches.length / read).toBeGreaterThan(8);
  });

  test.each([
    { what: "its name", structure: ["d", "+"], oneIn: 250 },
    { what: "its name and that of a request", structure: ["d", "+", "+"], oneIn: 80 },
  ])("a device reads less than one of $oneIn blocks in vain where $what varies", (shape) => {
    const { structure, oneIn } = shape;
    const words = (name: string) => structure.slice(1).map((_, level) => `${name}-${level}`);
    let vainCount = 0;
    for (let block = 0; block < 20; block++) {
      const ttvs = Array.from({ length: 256 }, (_, at) =>
        makeTtv({ topic: `d/${words(`b${block}t${at}`).join("/")}`, timeUs: at + 1 }),
      );
      const summary = summarize(blockOf(ttvs, structure));
      for (let device = 0; device < 1000; device++) {
        if (mayMatch(summary, [`away${device}`, ...structure.slice(2)])) vainCount++;
      }
    }
    expect(vainCount).toBeLessThan(20_000 / oneIn);
  });

  test("a filter for one topic passes over blocks that hold its words apart", () => {
    const batches = blocks(200, 1000);
    const [wide] = readCounts(batches, ["h7", "+"]);
    const [exact, hit] = readCounts(batches, ["h7", "3"]);
    expect(hit).toBeGreaterThan(0);
    expect(exact).toBeLessThan(wide / 2);
  });

  test("a number at one level is not taken for another number at another", () => {
    const batches = Array.from({ length: 16 }, (_, socket) =>
      blockOf(
        Array.from({ length: 64 }, (_, core) =>
          makeTtv({ topic: `m/${socket}/cpu/${core}`, timeUs: core + 1 }),
        ),
      ),
    );
    for (let socket = 0; socket < 16; socket++) {
      const [read, hit] = readCounts(batches, [`${socket}`, "+"]);
      expect(hit).toBe(1);
      expect(read).toBeLessThanOrEqual(2);
    }
    for (let core = 0; core < 64; core++) {
      expect(readCounts(batches, ["+", `${core}`])).toEqual([16, 16]);
    }
  });

  test("a few topics take a few bytes, and the size is bounded", () => {
    const sizeOf = (hosts: number): number => summarize(blocks(1, hosts)[0]!).length;
    expect(sizeOf(1)).toBeLessThanOrEqual(24);
    expect(sizeOf(10)).toBeLessThanOrEqual(128);
    expect(sizeOf(1_000_000)).toBe(summaryBytesMax);
  });

  test("where nothing varies the summary is empty and lets everything pass", () => {
    const summary = summarize(blockOf([makeTtv({ topic: "a/b" })], ["a", "b"]));
    expect(summary.length).toBe(0);
    expect(mayMatch(summary, "all")).toBe(true);
    expect(mayMatch(summary, ["x"])).toBe(true);
  });

  test("keys and probes never change: stored rows hold them", () => {
    const summary = summarize(blockOf([makeTtv({ topic: "m/h1/cpu/0" })]));
    expect(summary.toString("hex")).toBe("002194008102040c");
    const marked = summarize(blockOf([makeTtv({ topic: "m/1/cpu/2" })]));
    expect(marked.toString("hex")).toBe("000814000100600800060020c020180214081000");
  });

  test("those that earlier builds have stored, of 8 bits a key, are read as they were", () => {
    const stored = Buffer.from("140a1400c1205000000c282a", "hex");
    const asked = [
      ["1", "2"],
      ["1", "+"],
      ["+", "2"],
      ["2", "+"],
      ["+", "1"],
    ];
    const answers = asked.map((residual) => mayMatch(stored, residual));
    expect(answers).toEqual([true, true, true, false, false]);
  });
});
