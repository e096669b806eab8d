// Clients repeat by themselves what is answered with `retry-after`.

import { expect, test, vi } from "vitest";
import { adminErrors } from "../../../src/admin/errors.ts";
import { storeErrors } from "../../../src/store/errors.ts";
import { adminWorld } from "../../support/admin-world.ts";

const unknown = storeErrors.fateUnknown({ shard: 3 });
const message = { topic: "t", payload: "once" };

async function world() {
  const { ask, node, traces } = await adminWorld();
  const answerTo = async (method: string, path: string, body?: unknown) => {
    const { status, headers } = await ask(`/api/v1${path}`, { method, body });
    return [status, headers.get("retry-after")];
  };
  return { answerTo, node, traces, running: node.host.running()! };
}

test.each([unknown, storeErrors.closed()])(
  "a publish that ends with $code may have happened, and is not asked for again",
  async (error) => {
    const { answerTo, running } = await world();
    vi.spyOn(running, "publish").mockRejectedValue(error);
    expect(await answerTo("POST", "/publish", message)).toEqual([503, null]);
  },
);

test("nor is another POST, but what may be done twice is", async () => {
  const { answerTo, running } = await world();
  vi.spyOn(running.operator, "rotate").mockRejectedValue(unknown);
  vi.spyOn(running.operator, "releaseHold").mockRejectedValue(unknown);
  expect(await answerTo("POST", "/databases/messages/rotate")).toEqual([503, null]);
  expect(await answerTo("DELETE", "/holds/h")).toEqual([503, "5"]);
});

test("a POST that was not begun, or found no place, is told to come back", async () => {
  const { answerTo, node, traces } = await world();
  vi.spyOn(traces, "start").mockImplementation(() => {
    throw adminErrors.busy({ what: "traces", max: 0 });
  });
  expect(await answerTo("POST", "/traces", { clientId: "c" })).toEqual([429, "5"]);
  node.state.node = "starting";
  expect(await answerTo("POST", "/publish", message)).toEqual([503, "5"]);
});
