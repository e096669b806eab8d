import { expect, test } from "vitest";
import { createSettings } from "../../../src/node/config/config.ts";
import { startNode } from "../../../src/node/local.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

test("a retained message that cannot be read is an alarm", () =>
  withTemporaryFolder(async (dir) => {
    await using node = await startNode(
      createSettings({
        data: { dir, ballast: "0" },
        log: { segmentBytes: "128KiB" },
        listeners: { tcp: { port: 0 } },
        admin: { enabled: true, port: 0 },
      }),
    );
    const { admin, store } = node;
    const itemsOf = async (path: string): Promise<unknown> => {
      const headers = { authorization: `Bearer ${admin?.firstKey}` };
      const answer = await fetch(`http://127.0.0.1:${admin?.port}/api/v1${path}`, { headers });
      return JSON.parse(await answer.text()).items;
    };
    const rot = [{ key: "retained/a", value: Buffer.from([1]) }];
    await new Promise((done) => store.state("a").write(rot, [], done));
    expect(await itemsOf("/alarms")).toEqual([]);
    expect(await itemsOf("/retained")).toEqual([]);
    expect(await itemsOf("/alarms")).toMatchObject([{ name: "records_damaged" }]);
  }));
