import { mkdir, rmdir } from "node:fs/promises";
import { join } from "node:path";
import { expect, test } from "vitest";
import { createSettings } from "../../../src/node/config/config.ts";
import { startNode } from "../../../src/node/local.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

async function start(dir: string) {
  const node = await startNode(
    createSettings({
      data: { dir, ballast: "0" },
      log: { segmentBytes: "128KiB" },
      listeners: { tcp: { port: 0 } },
      admin: { enabled: true, port: 0 },
    }),
  );
  const { admin, store } = node;
  const ask = (path: string, init: RequestInit = {}) => {
    const authorization = `Bearer ${admin?.firstKey}`;
    const headers = { authorization, "content-type": "application/json" };
    return fetch(`http://127.0.0.1:${admin?.port}/api/v1${path}`, { headers, ...init });
  };
  const itemsOf = async (path: string): Promise<unknown> =>
    JSON.parse(await (await ask(path)).text()).items;
  return { store, ask, itemsOf, [Symbol.asyncDispose]: () => node.close() };
}

test("a retained message that cannot be read is an alarm", () =>
  withTemporaryFolder(async (dir) => {
    await using node = await start(dir);
    const { store, itemsOf } = node;
    const rot = [{ key: "retained/a", value: Buffer.from([1]) }];
    await new Promise((done) => store.state("a").write(rot, [], done));
    expect(await itemsOf("/alarms")).toEqual([]);
    expect(await itemsOf("/retained")).toEqual([]);
    expect(await itemsOf("/alarms")).toMatchObject([{ name: "records_damaged" }]);
  }));

test("stored rules that a node cannot read are an alarm, until it gets others", () =>
  withTemporaryFolder(async (dir) => {
    await using node = await start(dir);
    const put = (text: string) =>
      (node.store as LocalStore).meta.transact(async (tx) => tx.put("rules", Buffer.from(text)));
    await put("a line of another version\n");
    expect(await node.itemsOf("/alarms")).toMatchObject([{ name: "rules_refused" }]);
    await put("everyone\ntopic read a\n");
    expect(await node.itemsOf("/alarms")).toEqual([]);
  }));

test("an entry that the audit log lacks is an alarm, until one is written", () =>
  withTemporaryFolder(async (dir) => {
    await using node = await start(dir);
    const change = async (name: string) => {
      const body = JSON.stringify({ name, role: "admin" });
      expect((await node.ask("/keys", { method: "POST", body })).ok).toBe(true);
    };
    const inTheWay = join(dir, "admin", "audit.ndjson");
    await mkdir(inTheWay);
    await change("one");
    expect(await node.itemsOf("/alarms")).toMatchObject([{ name: "audit_fails" }]);
    await rmdir(inTheWay);
    await change("two");
    expect(await node.itemsOf("/alarms")).toEqual([]);
  }));
