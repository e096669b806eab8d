import { expect, test } from "vitest";
import { tableOf } from "../../../src/cli/admin/output.ts";

test("a table may have more rows than fit on the stack", () => {
  const rows = Array.from({ length: 150_000 }, (_, n) => n);
  const table = tableOf(rows, [{ head: "N", cell: String, isRight: true }]);
  expect(table.split("\n", 2)).toEqual(["     N", "     0"]);
});
