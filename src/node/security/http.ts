// Requests to services that security asks: one answer in time, of bounded length, or a rejection.
// No redirect is followed: an answer comes from where it was asked for.
//
// Not by `fetch`, whose first answer slows the whole process
// (docs/decisions/167-no-detached-buffers.md).

import type { IncomingMessage, RequestOptions } from "node:http";
import { toError } from "../../base/index.ts";
import { httpModuleOf } from "../http-module.ts";

export type HttpRequest = {
  readonly url: string;
  readonly timeoutMs: number;
  /** Undefined: GET. */
  readonly body?: string;
  readonly bearer?: string;
};

const answerBytesMax = 1024 * 1024;

/** Rejects with a `TimeoutError` where the whole answer has not come in time. */
export async function request({ url, timeoutMs, body, bearer }: HttpRequest) {
  const target = new URL(url);
  if (target.username !== "" || target.password !== "") throw new Error("the URL has credentials");
  const signal = AbortSignal.timeout(timeoutMs);
  const headers = {
    accept: "application/json",
    "accept-encoding": "identity",
    "user-agent": "flagstone",
    ...(body !== undefined && { "content-type": "application/json" }),
    ...(bearer !== undefined && { authorization: `Bearer ${bearer}` }),
  };
  const method = body === undefined ? "GET" : "POST";
  try {
    const response = await send(target, { method, headers, signal }, body);
    const text = await textOf(response);
    // An answer without a length seems to end where it is cut off.
    signal.throwIfAborted();
    return { status: response.statusCode ?? 0, text };
  } catch (error) {
    throw signal.aborted ? signal.reason : error;
  }
}

/** Once more, on a connection of its own, where a kept one is closed: a question changes nothing. */
function send(target: URL, options: RequestOptions, body?: string): Promise<IncomingMessage> {
  return new Promise((resolve, reject) => {
    let isAnswered = false;
    const call = httpModuleOf(target).request(target, options, (response) => {
      isAnswered = true;
      resolve(response);
    });
    call.on("error", (error: NodeJS.ErrnoException) => {
      const wasStale = call.reusedSocket && !isAnswered && error.code === "ECONNRESET";
      if (wasStale) resolve(send(target, { ...options, agent: false }, body));
      else reject(error);
    });
    // Node closes the connection of an unasked 101 without an error.
    call.on("close", () => reject(new Error("the connection ended without an answer")));
    call.end(body);
  });
}

async function textOf(response: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let sizeBytes = 0;
  for await (const chunk of response as AsyncIterable<Buffer>) {
    sizeBytes += chunk.length;
    if (sizeBytes > answerBytesMax) throw new Error("the answer is longer than 1 MiB");
    chunks.push(chunk);
  }
  return inflated(Buffer.concat(chunks), response.headers["content-encoding"]).toString("utf8");
}

/** A store of files sends keys as they were put there, whatever it is asked for. */
function inflated(bytes: Buffer, encoding = "identity"): Buffer {
  const isBrotli = /^br$/i.test(encoding);
  if (!isBrotli && !/^(gzip|x-gzip|deflate)$/i.test(encoding)) return bytes;
  const { brotliDecompressSync, unzipSync } = process.getBuiltinModule("node:zlib");
  return (isBrotli ? brotliDecompressSync : unzipSync)(bytes, { maxOutputLength: answerBytesMax });
}

/** Without what a URL may hold of secrets. */
export function reasonOf(error: unknown): string {
  const { message, code }: NodeJS.ErrnoException = toError(error);
  const said = message.replace(/https?:\/\/\S+/g, "the URL").slice(0, 200);
  return typeof code !== "string" || said.includes(code) ? said : `${said} (${code})`.trim();
}
