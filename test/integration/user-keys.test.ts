// Rules of topics over HTTP: the key of a user gets what an MQTT client of that user would.

import { expect, test } from "vitest";
import { createAdminClient } from "../../src/admin/client.ts";
import { leaveSessions, startOperated } from "../support/operated-broker.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const args = ["--set", "authorization.sources=[rules]"];
const anonymous = "topic read #\n";
const rules = `${anonymous}user panel
topic read home/#
topic write home/lamp
topic deny home/safe/#
`;
const shown = ["home/a", "home/m", "home/z"];
const hidden = ["home/safe/1", "home/safe/2", "home/safe/3", "work/a"];

type Page = {
  readonly items: ReadonlyArray<{ topic: string }>;
  readonly next?: string | undefined;
};

/** One message a page: what is hidden is in no page, and in no cursor. */
async function topicsOf(read: (query: { limit: number; after?: string }) => Promise<Page>) {
  const topics: string[] = [];
  for (let after: string | undefined, isFirst = true; isFirst || after !== undefined;) {
    const page = await read({ limit: 1, ...(after !== undefined && { after }) });
    expect(JSON.stringify(page)).not.toContain("safe");
    topics.push(...page.items.map(({ topic }) => topic));
    [after, isFirst] = [page.next, false];
  }
  return topics.sort();
}

test("history, retained messages and publishing go by the rules of a key's user, at each request", () =>
  withTemporaryFolder(async (folder) => {
    const first = await startOperated({ folder, args });
    await using _first = first.broker;
    await first.admin.putRules({ body: { text: rules } });
    await leaveSessions(first.broker.port, ["keeps"], ["#"]);
    for (const topic of [...shown, ...hidden].sort()) {
      await first.admin.publish({ body: { topic, payload: "x", qos: 1, retain: true } });
    }
    const made = await first.run(["keys", "create", "p", "--role", "operator", "--user", "panel"]);
    // The user stays with the key.
    await first.broker.stop();
    const { broker, admin, url } = await startOperated({ folder, args, key: first.key });
    await using _second = broker;
    const panel = createAdminClient({ url, key: made.stdout.trim() });
    const filter = "home/#";
    const history = () => topicsOf((page) => panel.queryHistory({ query: { filter, ...page } }));
    const retained = () => topicsOf((page) => panel.listRetained({ query: { filter, ...page } }));
    expect([await history(), await retained()]).toEqual([shown, shown]);
    for (const denied of [
      () => panel.queryHistory({ query: { filter: "#" } }),
      () => panel.listRetained({ query: {} }),
      () => panel.getRetained({ query: { topic: "home/safe/1" } }),
      () => panel.getRetained({ query: { topic: "work/nothing" } }),
      () => panel.publish({ body: { topic: "home/a", payload: "" } }),
    ]) {
      await expect(denied()).rejects.toThrow(/the rules do not let/);
    }
    await panel.publish({ body: { topic: "home/lamp", payload: "on", qos: 0 } });
    await admin.putRules({ body: { text: `${rules}topic deny home/m\n` } });
    const rest = ["home/a", "home/z"];
    expect([await history(), await retained()]).toEqual([rest, rest]);
    await admin.putRules({ body: { text: anonymous } });
    await expect(history()).rejects.toThrow(/the rules do not let/);
    expect((await admin.queryHistory({ query: { filter: "#" } })).items).toHaveLength(7);
  }));

test("a page of retained messages that ends for its bytes names no hidden topic as its end", () =>
  withTemporaryFolder(async (folder) => {
    const { broker, admin, url, run } = await startOperated({ folder, args });
    await using _broker = broker;
    await admin.putRules({ body: { text: rules } });
    const retain = (topic: string, payload: string) =>
      admin.publish({ body: { topic, payload, qos: 1, retain: true } });
    // So many fill a page.
    const [largeCount, moreCount] = [84, 3];
    for (let n = 0; n < largeCount + moreCount; n++)
      await retain(`home/a${n}`, "x".repeat(100_000));
    for (let n = 0; n < 60; n++) await retain(`home/safe/${n}`, "x");
    const made = await run(["keys", "create", "p", "--role", "operator", "--user", "panel"]);
    const panel = createAdminClient({ url, key: made.stdout.trim() });
    const query = { filter: "home/#", limit: largeCount + 4 };
    const topics = await topicsOf((page) => panel.listRetained({ query: { ...page, ...query } }));
    expect(new Set(topics).size).toBe(largeCount + moreCount);
    // Nor does its length tell where they lie.
    expect((await panel.listRetained({ query })).items).toHaveLength(largeCount);
  }));
