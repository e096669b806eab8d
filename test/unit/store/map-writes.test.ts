import { expect, test } from "vitest";
import { ByteWriter } from "../../../src/base/index.ts";
import { CookedWrites } from "../../../src/store/map/map-writes.ts";

test("a value stays its caller's, unless it is given", () => {
  const value = Buffer.from("a");
  const writes = [
    { key: "lent", value },
    { key: "given", value, isGiven: true },
  ];
  const item = new CookedWrites(writes, () => undefined);
  item.encode(new ByteWriter(), 1);
  value.fill("b");
  expect(item.rows.map((row) => String(row.value))).toEqual(["a", "b"]);
});
