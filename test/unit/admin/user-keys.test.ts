// What the rules allow a user's key is in test/integration/user-keys.test.ts; here, all else.

import { expect, test } from "vitest";
import { adminWorld } from "../../support/admin-world.ts";

test("the key of a user opens nothing but what asks the rules of topics", async () => {
  const world = await adminWorld({ openMetrics: false });
  const key = (await world.clock.complete(world.keys.create("p", "operator", "panel"))).secret;
  const open: string[] = [];
  for (const { method, path } of world.app.routes) {
    const filled = path.replaceAll(/:\w+/g, "1");
    if ((await world.ask(filled, { method, key: null })).status !== 401) continue;
    if ((await world.ask(filled, { method, key })).status !== 403) open.push(`${method} ${path}`);
  }
  expect(open.sort()).toEqual([
    "GET /api/v1/history",
    "GET /api/v1/retained",
    "GET /api/v1/retained/message",
    "POST /api/v1/publish",
  ]);
});

test("the key of a user is no admin", async () => {
  const world = await adminWorld();
  const body = { name: "p", role: "admin", user: "panel" };
  const { json } = await world.ask("/api/v1/keys", { method: "POST", body });
  expect(json.code).toBe("ADMIN_INPUT_INVALID");
});
