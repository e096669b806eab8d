// `sessions end` for a backlog, which is looked into for each session and may take long.

import { afterEach, expect, test, vi } from "vitest";
import { systemClock } from "../../../src/base/index.ts";
import { runCli } from "../../../src/cli/program.ts";
import { adminWorld } from "../../support/admin-world.ts";
import { createFakeIo } from "../../support/fake-io.ts";

afterEach(() => vi.unstubAllGlobals());

test("it goes in small pages without a deadline, and names whom it has spared", async () => {
  const { node, clock, app, adminKey } = await adminWorld();
  const many = Array.from({ length: 21 }, (_, n) => `c${n}`);
  const end = vi
    .spyOn(node.parts.sessions, "end")
    .mockResolvedValueOnce({ clientIds: ["a"], spared: ["b"], next: "b" })
    .mockResolvedValueOnce({ clientIds: [], spared: many, next: undefined });
  const deadlines: unknown[] = [];
  vi.stubGlobal("fetch", (url: string, { signal, ...init }: RequestInit) => {
    deadlines.push(signal);
    const request = new Request(url, init);
    request.headers.set("host", "127.0.0.1:18083");
    return clock.complete(app.fetch(request, { remote: "127.0.0.1" }));
  });
  const io = createFakeIo({ environment: { FLAGSTONE_KEY: adminKey } });
  await runCli(["sessions", "end", "--backlog", "0", "--yes"], { ...io, clock: systemClock });
  expect(io.stdout().split("\n")).toEqual([
    ...["  a", "1 session ended", ""],
    "22 sessions spared, for damage, no match any more or none for certain:",
    ...["b", ...many.slice(0, 19), "and 2 more; all with -o json"].map((name) => `  ${name}`),
    "",
  ]);
  expect(end.mock.calls.map(([, page]) => page.countMax)).toEqual([250, 250]);
  expect(deadlines).toEqual([undefined, undefined]);
});
