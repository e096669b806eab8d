import { expect, test } from "vitest";
import { MemberTable } from "../../../../src/raft/index.ts";
import { MemoryDisk } from "../../../support/memory-disk.ts";

function memberOf(node: number) {
  const [siteId, diskId] = [`5${node}`.padStart(32, "0"), `d${node}`.padStart(32, "0")];
  return { node, siteId, diskId, name: `n${node}`, address: { path: `n${node}` }, removed: false };
}

/** Of nodes 1 and 3, and 3 has left. */
async function tableOf() {
  const disk = new MemoryDisk();
  const table = await MemberTable.open(disk, "raft");
  await table.admit([1, 3].map(memberOf));
  await table.remove(3);
  return { disk, table };
}

const { siteId, diskId, name } = memberOf(3);

test.each([{ node: 2 }, { node: 3 }, { siteId }, { diskId }, { name }])(
  "no guest comes with %j, which was given before",
  async (same) => {
    const { table } = await tableOf();
    expect(table.receive({ ...memberOf(4), ...same })).toBe(false);
  },
);

test("a guest is listened to, is not written, and gives way to the member of its number", async () => {
  const { disk, table } = await tableOf();
  const guest = memberOf(4);
  expect(table.receive(guest)).toBe(true);
  expect(table.knows(guest.siteId, guest.diskId)).toBe(true);
  await table.admit([memberOf(1)]);
  expect((await MemberTable.open(disk, "raft")).get(4)).toBeUndefined();
  await table.admit([{ ...memberOf(5), node: 4 }]);
  expect(table.knows(guest.siteId, guest.diskId)).toBe(false);
});
