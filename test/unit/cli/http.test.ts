import { once } from "node:events";
import { createServer, type RequestListener, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { afterEach, expect, test } from "vitest";
import { createAdminClient, downloadExport } from "../../../src/admin/client.ts";
import { plainFetch } from "../../../src/cli/admin/http.ts";

let server: Server;
afterEach(() => server.close().closeAllConnections());

async function clientOf(answer: RequestListener, timeoutMs = 30_000) {
  server = createServer(answer).listen(0, "127.0.0.1");
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return createAdminClient({ url, key: "k", timeoutMs, fetch: plainFetch });
}

test("a call brings its method, key and body, and gets the answer", async () => {
  const admin = await clientOf(async (request, response) => {
    const { method, headers } = request;
    response.end(JSON.stringify([method, headers.authorization, await text(request)]));
  });
  const body = { topic: "ü" };
  expect(await admin.publish({ body })).toEqual(["POST", "Bearer k", JSON.stringify(body)]);
});

test("a key follows no redirect", async () => {
  let calls = 0;
  const admin = await clientOf((_request, response) => {
    calls++;
    response.writeHead(307, { location: "/elsewhere" }).end("{}");
  });
  await expect(admin.getStatus()).rejects.toThrow("HTTP status 307");
  expect(calls).toBe(1);
});

test("an answer that never ends, and a node that is not there, are told in words", async () => {
  const admin = await clientOf((_request, response) => response.write("{"), 300);
  await expect(admin.getStatus()).rejects.toThrow("it does not answer");
  server.close();
  const gone = await clientOf(() => undefined);
  server.close();
  await expect(gone.getStatus()).rejects.toThrow("nobody listens there");
});

test("a node that goes in the middle of an export is told in words", async () => {
  await clientOf((_request, response) => response.write("{", () => response.destroy()));
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const chunks = await downloadExport({ url, fetch: plainFetch }, "1");
  await expect(text(chunks)).rejects.toMatchObject({ code: "ADMIN_CALL_FAILED" });
});
