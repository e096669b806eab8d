import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { brotliCompressSync, deflateSync, gzipSync } from "node:zlib";
import { expect, onTestFinished, test } from "vitest";
import { reasonOf, request } from "../../../src/node/security/http.ts";

const timeoutMs = 20_000;

async function serve(answer: RequestListener): Promise<string> {
  const server = createServer(answer);
  onTestFinished(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
}

test("why a service could not be asked tells nothing of its URL", async () => {
  const url = "http://flagstone:hunter2@127.0.0.1:1/keys?token=abc";
  const error: unknown = await request({ url, timeoutMs: 1000 }).catch((thrown: unknown) => thrown);
  expect(reasonOf(error)).toContain("credentials");
  expect(reasonOf(error)).not.toMatch(/hunter2|token=/);
});

test("a service that is down is named by the system's code", async () => {
  const url = "http://127.0.0.1:1/";
  expect(await request({ url, timeoutMs }).catch(reasonOf)).toContain("ECONNREFUSED");
});

test("a question has its length in bytes, its type and its bearer", async () => {
  const url = await serve(async (asked, response) => {
    response.end(JSON.stringify({ ...asked.headers, body: await text(asked) }));
  });
  const answer = await request({ url, timeoutMs, body: '"ä"', bearer: "b" });
  expect(JSON.parse(answer.text)).toMatchObject({
    body: '"ä"',
    authorization: "Bearer b",
    "content-length": "4",
    "content-type": "application/json",
  });
});

test.each([
  ["gzip", gzipSync],
  ["deflate", deflateSync],
  ["br", brotliCompressSync],
])("an answer in %s is understood, within the same bound", async (encoding, compress) => {
  const texts = ["{}", " ".repeat(1024 * 1024 + 1)];
  const url = await serve((_asked, response) => {
    response.writeHead(200, { "content-encoding": encoding }).end(compress(texts.shift()!));
  });
  expect((await request({ url, timeoutMs })).text).toBe("{}");
  await expect(request({ url, timeoutMs })).rejects.toMatchObject({ code: "ERR_BUFFER_TOO_LARGE" });
});

test("a redirect is not followed", async () => {
  const url = await serve((asked, response) => {
    response.writeHead(asked.url === "/" ? 307 : 200, { location: "/other" }).end();
  });
  expect((await request({ url, timeoutMs })).status).toBe(307);
});

test.each<[string, RequestListener]>([
  ["no answer", () => undefined],
  ["half an answer", (_asked, response) => void response.write("{")],
  ["no end of an answer", ({ socket }) => void socket.write("HTTP/1.1 200 OK\r\n\r\n{}")],
])("%s in time is a TimeoutError", async (_name, answer) => {
  const asking = request({ url: await serve(answer), timeoutMs: 200 });
  await expect(asking).rejects.toMatchObject({ name: "TimeoutError" });
});

test.each<[string, RequestListener]>([
  ["is cut off", (asked, response) => void response.write("{}", () => asked.socket.destroy())],
  ["is too long", (_asked, response) => void response.end("x".repeat(1024 * 1024 + 1))],
  [
    "switches protocols",
    (_asked, response) => response.writeHead(101, { connection: "upgrade", upgrade: "x" }).end(),
  ],
])("an answer that %s is refused at once", async (_name, answer) => {
  const asking = request({ url: await serve(answer), timeoutMs });
  await expect(asking).rejects.toMatchObject({ name: "Error" });
});

test("a question whose kept connection is closed is asked once more, and no more", async () => {
  let hangUpsLeft = 0;
  const url = await serve((asked, response) => {
    if (hangUpsLeft-- > 0) asked.socket.destroy();
    else response.end("yes");
  });
  const ask = () => request({ url, timeoutMs, body: "{}" });
  await Promise.all(Array.from({ length: 8 }, ask));
  hangUpsLeft = 1;
  expect((await ask()).text).toBe("yes");
  hangUpsLeft = 5;
  await expect(ask()).rejects.toMatchObject({ code: "ECONNRESET" });
  expect(hangUpsLeft).toBe(3);
});
