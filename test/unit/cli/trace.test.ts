// `flagstone trace` beside a node that has more to tell than it can read.

import { expect, onTestFinished, test, vi } from "vitest";
import { systemClock } from "../../../src/base/index.ts";
import { runCli } from "../../../src/cli/program.ts";
import { adminWorld } from "../../support/admin-world.ts";
import { createFakeIo } from "../../support/fake-io.ts";

test("Ctrl-C ends a trace whose lines come faster than they are read", async () => {
  const { clock, app, node, traces, adminKey } = await adminWorld();
  const paper = createFakeIo({ environment: { FLAGSTONE_KEY: adminKey } });
  let requests = 0;
  let last: Promise<unknown> = Promise.resolve();
  onTestFinished(() => void vi.unstubAllGlobals());
  vi.stubGlobal("fetch", (url: string, { signal: _signal, ...init }: RequestInit) => {
    if (++requests === 5) paper.signals.emit("SIGINT");
    for (let count = 0; requests < 50 && count < 150; count++) {
      node.tap.ofMessage({ event: "publish", clientId: "a", topic: "t", facts: {} });
    }
    const request = new Request(url, init);
    request.headers.set("host", "127.0.0.1:18083");
    // One at a time: they turn the same simulated clock.
    last = last.then(() => clock.complete(app.fetch(request, { remote: "127.0.0.1" })));
    return last;
  });
  expect(await runCli(["trace", "--filter", "#"], { ...paper, clock: systemClock })).toBe(0);
  expect(traces.list()).toMatchObject([{ state: "ended" }]);
  expect(requests).toBeLessThan(20);
});
