import { expect, test } from "vitest";
import { createDatabase, forgetDatabase, readCatalogue } from "../../../src/store/catalog.ts";
import { MemoryCatalogue } from "../../../src/store/catalog-rows.ts";

test("a catalogue in memory gives a name once, and the number of a shard never again", async () => {
  const rows = new MemoryCatalogue();
  await createDatabase(rows, { name: "a", shards: 2 });
  const again = createDatabase(rows, { name: "a", shards: 1 });
  await expect(again).rejects.toMatchObject({ code: "STORE_DATABASE_EXISTS" });
  await forgetDatabase(rows, "a");
  await createDatabase(rows, { name: "b", shards: 1 });
  expect(await readCatalogue(rows)).toMatchObject([{ name: "b", shards: [4] }]);
});
