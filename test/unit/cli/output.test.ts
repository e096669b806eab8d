import { expect, test } from "vitest";
import { printed, printedPages, tableOf } from "../../../src/cli/admin/output.ts";

test("a table may have more rows than fit on the stack", () => {
  const rows = Array.from({ length: 150_000 }, (_, n) => n);
  const table = tableOf(rows, [{ head: "N", cell: String, isRight: true }]);
  expect(table.split("\n", 2)).toEqual(["     N", "     0"]);
});

test.each(["json", "yaml", "table"] as const)(
  "%s page by page is as in one piece",
  async (format) => {
    const columns = [{ head: "TEXT", cell: (row: { text: string }) => row.text }];
    const rows = ["a\n", "b", "c"].map((text) => ({ text, list: [1, 2] }));
    for (const all of [[], [[]], [rows], [[], rows.slice(0, 1), [], rows.slice(1)]]) {
      const pages = (async function* () {
        yield* all;
      })();
      const end = (total: number) => ({ value: { total, missed: undefined }, table: `${total}\n` });
      let text = "";
      for await (const piece of printedPages(format, { pages, columns, end })) text += piece;
      const items = all.flat();
      const total = items.length;
      const table = () => `${total === 0 ? "" : tableOf(items, columns)}${total}\n`;
      expect(text).toBe(printed(format, { items, total }, table));
    }
  },
);
