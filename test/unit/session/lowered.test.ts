// Sessions that have more than a limit lets, since that was lowered.

import { expect, test } from "vitest";
import { World } from "../../support/session-world.ts";

test("an operator sees all subscriptions of a session, beyond `subscriptionsMax` too", async () => {
  const world = await World.start();
  const client = await world.client("a").connect();
  for (const filter of ["x", "y", "z"]) await client.subscribe(filter);
  await client.disconnect();
  Object.assign(world.settings, { subscriptionsMax: 1 });
  await world.restart();
  const { inspector } = world.sessions;
  expect(await world.clock.complete(inspector.subscriptionsOf("a"))).toHaveLength(3);
  const { sessions } = await world.clock.complete(inspector.list({}, { countMax: 10 }));
  expect(sessions).toMatchObject([{ subscriptions: 3 }]);
});
