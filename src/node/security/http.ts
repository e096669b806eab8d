// Requests to services that security asks: one answer in time, of bounded length, or a rejection.
// No redirect is followed: an answer comes from where it was asked for.
//
// Not by `fetch`, whose first answer slows the whole process (docs/decisions/167-no-detached-buffers.md).

import type { IncomingMessage, RequestOptions } from "node:http";
import { toError } from "../../base/index.ts";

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
    return { status: response.statusCode ?? 0, text: await textOf(response) };
  } catch (error) {
    throw signal.aborted ? signal.reason : error;
  }
}

/** Again where the service has closed a connection that was kept: a question changes nothing. */
function send(target: URL, options: RequestOptions, body?: string): Promise<IncomingMessage> {
  // An import would load all that the module has getters for, `fetch` among it.
  const protocol =
    target.protocol === "https:"
      ? process.getBuiltinModule("node:https")
      : process.getBuiltinModule("node:http");
  return new Promise((resolve, reject) => {
    let isAnswered = false;
    const call = protocol.request(target, options, (response) => {
      isAnswered = true;
      resolve(response);
    });
    call.on("error", (error: NodeJS.ErrnoException) => {
      const wasStale = call.reusedSocket && !isAnswered && error.code === "ECONNRESET";
      if (wasStale) resolve(send(target, options, body));
      else reject(error);
    });
    // Node closes the connection of an unasked 101 without an error.
    call.on("close", () => reject(new Error("the connection ended without an answer")));
    call.end(body);
  });
}

async function textOf(response: AsyncIterable<Buffer>): Promise<string> {
  const chunks: Buffer[] = [];
  let sizeBytes = 0;
  for await (const chunk of response) {
    sizeBytes += chunk.length;
    if (sizeBytes > answerBytesMax) throw new Error("the answer is longer than 1 MiB");
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString("utf8");
}

/** Without what a URL may hold of secrets. */
export function reasonOf(error: unknown): string {
  const { message, code }: NodeJS.ErrnoException = toError(error);
  const said = message.replace(/https?:\/\/\S+/g, "the URL").slice(0, 200);
  return typeof code === "string" ? `${said} (${code})`.trim() : said;
}
