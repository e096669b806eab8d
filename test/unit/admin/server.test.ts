// Bodies that come over a socket, and what the first request makes Node and the router do.

import { once } from "node:events";
import { request } from "node:http";
import { Readable } from "node:stream";
import { RegExpRouter } from "hono/router/reg-exp-router";
import { expect, onTestFinished, test, vi } from "vitest";
import { openAdmin } from "../../../src/admin/server.ts";
import { SeededRandom, SimDisk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { adminSettings, paperNode } from "../../support/admin-world.ts";

async function open() {
  const [clock, random] = [systemClock, new SeededRandom(1)];
  const disk = new SimDisk({ clock, random });
  const components = { disk, clock, random, logger: silentLogger, version: "1", helpOf: String };
  const settings = { ...adminSettings, port: 0, requestsMax: 1 };
  const server = await openAdmin(settings, "data", paperNode().host, components);
  onTestFinished(() => server.close());
  const authorization = `Bearer ${await server.createFirstKey()}`;
  const headers = { authorization, "content-type": "application/json" };
  const where = { host: "127.0.0.1", port: server.port, path: "/api/v1/publish", agent: false };
  /** In chunks: its length is not announced. */
  const begin = (text: string) => {
    const asked = request({ ...where, method: "POST", headers }).on("error", () => undefined);
    asked.write(text);
    return asked;
  };
  const statusOf = async (asked: ReturnType<typeof begin>) =>
    (await once(asked, "response"))[0].resume().statusCode;
  const publish = () => statusOf(begin('{"topic":"t",').end('"payload":"x"}'));
  return { begin, statusOf, publish };
}

test("a request makes no web stream of its body, and compiles no routes", async () => {
  const { publish } = await open();
  const dear = [vi.spyOn(Readable, "toWeb"), vi.spyOn(RegExpRouter.prototype, "add")];
  onTestFinished(() => void vi.restoreAllMocks());
  expect(await publish()).toBe(200);
  expect(dear.map(({ mock }) => mock.calls.length)).toEqual([0, 0]);
});

test("a body that grows too large is answered before its end", async () => {
  const { begin, statusOf } = await open();
  expect(await statusOf(begin("x".repeat(adminSettings.bodyBytesMax + 1)))).toBe(413);
});

test("a body that is cut off gives its place back", async () => {
  const { begin, publish } = await open();
  const cut = begin("{");
  await expect.poll(publish, { timeout: 10_000 }).toBe(429);
  cut.destroy();
  await expect.poll(publish, { timeout: 10_000 }).toBe(200);
});
