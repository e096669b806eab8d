// Records above the stored cursor keep a session from runs only until the cursor has passed them.

import { expect, test, vi } from "vitest";
import { encodeCursor } from "../../../src/session/core/records.ts";
import { World } from "../../support/session-world.ts";

test("behind a purge a session that was recovered from a crash gets runs again", async () => {
  const world = await World.start({ machineSeed: 1 });
  const s = await world.client("s").connect();
  await s.subscribe("t");
  await world.publish("p", "t", "in flight");
  await s.drop();
  // As a write that a crash has cut off leaves it: the record is there, the cursor not behind it.
  const value = encodeCursor({ positions: new Map(), dropped: 0 });
  world.anyStore.state("s").write([{ key: "session/s/cursor", value }], [], () => undefined);
  await world.advance(100);
  await s.connect({ hold: true });
  await world.clock.complete(world.sessions.inspector.purge({}, { countMax: 1, dryRun: false }));
  for (let n = 0; n < 20; n++) await world.publish("p", "t", "later");
  s.onRun = vi.fn(() => true);
  s.session!.open();
  await world.advance(100);
  expect(s.onRun).toHaveBeenCalled();
});
