// As much of `fetch` as a command needs, on node:http: to load Node's own takes as long as all else
// that a command does. It fails as that does, with the reason as the cause, and follows no redirect.

import type { IncomingMessage } from "node:http";
import type { AdminFetch } from "../../admin/client.ts";
import { httpModuleOf } from "../../node/http-module.ts";

export const plainFetch: AdminFetch = async (
  url,
  { method = "GET", headers = {}, body, signal },
) => {
  const failed = (cause: unknown): never => {
    throw signal?.aborted ? signal.reason : new TypeError("fetch failed", { cause });
  };
  const target = new URL(url);
  const { request } = httpModuleOf(target);
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    // Without an agent no connection is kept, which the node might close as the next call takes it.
    const call = request(target, { method, headers, signal, agent: false }, resolve);
    // By itself Node tells no length with DELETE.
    if (body !== undefined) call.setHeader("content-length", Buffer.byteLength(body));
    call.on("error", reject).end(body);
  }).catch(failed);
  const { statusCode: status = 0 } = response;
  const text = async () => Buffer.concat(await response.toArray().catch(failed)).toString();
  return { ok: status >= 200 && status < 300, status, body: response, text };
};
