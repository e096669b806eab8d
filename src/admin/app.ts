// The HTTP application: routes out of the contract, and before them the checks that every request
// passes: host, origin, key, role, size, number at once. It knows no socket.
//
// Open without a key, since orchestrators and scrapers have none: /livez, /readyz, /startupz and, where
// it is allowed, /metrics. Their checks and labels name listeners, members and databases, but no
// client, user or topic.

import type { Context } from "hono";
import { HonoBase } from "hono/hono-base";
import { routePath } from "hono/route";
import { TrieRouter } from "hono/router/trie-router";
import {
  type Clock,
  type CodedError,
  type Disk,
  isCodedError,
  type Logger,
  parseJson,
  toError,
} from "../base/index.ts";
import { answer, jsonAnswer, textType } from "./answer.ts";
import type { AuditLog, AuditTrail } from "./audit.ts";
import {
  apiPrefix,
  isAllowed,
  type OperationName,
  operationNames,
  operations,
} from "./contract.ts";
import { Downloads } from "./download.ts";
import { adminErrors } from "./errors.ts";
import { EventStreams } from "./events.ts";
import { type Caller, checkNoUser, checkRole, checkSource, Gatekeeper } from "./guard.ts";
import type { Handlers } from "./handler-types.ts";
import { accessHandlers } from "./handlers/access.ts";
import { clusterHandlers } from "./handlers/cluster.ts";
import { messageHandlers } from "./handlers/messages.ts";
import { nodeHandlers, Rates, statusOf } from "./handlers/node.ts";
import { sessionHandlers } from "./handlers/sessions.ts";
import { storageHandlers } from "./handlers/storage.ts";
import { userHandlers } from "./handlers/users.ts";
import { checkInput } from "./input.ts";
import { type ApiKeys, withoutKeys } from "./keys.ts";
import { familiesOf, type MetricSource, metricsContentType, metricsText } from "./metrics.ts";
import { openApiDocument } from "./openapi.ts";
import { parseSegments, type Role } from "./operations.ts";
import { Places } from "./places.ts";
import type { AdminHost, RunningParts } from "./ports.ts";
import { problemOf, problemType } from "./problem.ts";
import type { AdminSettings } from "./settings.ts";
import type { Tasks } from "./tasks.ts";
import { Totals } from "./totals.ts";
import type { Traces } from "./traces.ts";

export type AppParts = {
  readonly host: AdminHost;
  readonly keys: ApiKeys;
  readonly audit: AuditLog;
  readonly tasks: Tasks;
  readonly traces: Traces;
  readonly clock: Clock;
  readonly disk: Disk;
  readonly logger: Logger;
  readonly version: string;
  /** The help sentence of an error code of any room. */
  readonly helpOf: (code: string) => string;
  /** Those of the socket side. */
  readonly metrics?: readonly MetricSource[];
};

/** What the socket side tells about a request. */
export type RequestEnvironment = {
  readonly remote: string;
  /** Not the request's signal, which says nothing to one that was sent behind another. */
  readonly socket?: { readonly destroyed: boolean } | undefined;
  /** Not the request's own, for which Node loads and compiles streams within the first one. */
  readonly body?: () => AsyncIterable<Uint8Array>;
  /** Calls back when the answer has left the process, or never will. */
  readonly whenSent?: (done: () => void) => void;
};

type RequestState = {
  /** What a request holds until its answer is sent: the place of its key. A stream has its own. */
  giveBack?: () => void;
  isStream?: true;
  /** Its handler was called. */
  isBegun?: true;
};

type Environment = { readonly Bindings: RequestEnvironment; readonly Variables: RequestState };

type Ask = Context<Environment>;

type Asked = [caller: Caller, isAbandoned: () => boolean];

export type AdminApp = {
  /** All that it answers; `:name` is a parameter. */
  readonly routes: ReadonlyArray<{ readonly method: string; readonly path: string }>;
  fetch(request: Request, environment: RequestEnvironment): Promise<Response>;
  close(): void;
};

export function createAdminApp(settings: AdminSettings, parts: AppParts): AdminApp {
  const { host, tasks, clock } = parts;
  // The default router compiles all routes within the first request.
  const app = new HonoBase<Environment>();
  app.router = new TrieRouter();
  const rates = new Rates(clock);
  const events = new EventStreams(
    {
      status: () => statusOf(host, tasks, clock, rates),
      alarms: () => host.alarms(),
      tasks: () => tasks.list(),
    },
    clock,
  );
  const api = new Api(settings, parts, events);
  parts.keys.onRevoked(() => events.recheck());
  app.use("*", (context, next) => api.guard(context, next));
  app.get("/livez", () => api.live());
  app.get("/readyz", (context) => api.ready(context));
  app.get("/startupz", () => api.startup());
  app.get("/metrics", (context) => api.metrics(context));
  // Made once: whoever has no key may ask for it as well.
  let document: ReturnType<typeof openApiDocument> | undefined;
  app.get(`${apiPrefix}/openapi.json`, () => {
    document ??= openApiDocument(parts.version);
    return jsonAnswer(document);
  });
  app.get(`${apiPrefix}/tasks/:task/export`, (context) => api.download(context));
  app.get(`${apiPrefix}/events`, (context) => api.events(context));
  for (const name of operationNames) {
    const { method, path } = operations[name];
    const route = `${apiPrefix}${path.replaceAll(/\{(\w+)\}/g, ":$1")}`;
    app.on(method.toUpperCase(), route, (context) => api.run(name, context));
  }
  app.notFound((context) => api.problem(context, notFound(context)));
  app.onError((error, context) => api.problem(context, error));
  const routes = app.routes.filter(({ path }) => !path.endsWith("*"));
  return {
    routes: routes.map(({ method, path }) => ({ method, path })),
    fetch: async (request, environment) => app.fetch(request, environment),
    close: () => events.close(),
  };
}

/** Who asks for the head reads no stream, which would wait for its reader for ever. */
function isHead(context: Ask): boolean {
  return context.req.method === "HEAD";
}

function notFound(context: Ask): CodedError {
  const path = withoutKeys(context.req.path);
  const shown = path.length > 200 ? `${path.slice(0, 200)}...` : path;
  return adminErrors.notFound({ method: context.req.method, path: shown });
}

class Api {
  readonly #settings: AdminSettings;
  readonly #parts: AppParts;
  readonly #events: EventStreams;
  readonly #gate: Gatekeeper;
  readonly #handlers: Handlers;
  readonly #downloads: Downloads;
  readonly #places: Places;
  /** The text that is being made. That takes milliseconds, so pipelined requests share it. */
  #scrape: Promise<string> | undefined;

  constructor(settings: AdminSettings, parts: AppParts, events: EventStreams) {
    const { host, keys, audit, tasks, traces, clock } = parts;
    this.#settings = settings;
    this.#parts = parts;
    this.#events = events;
    this.#downloads = new Downloads(parts.disk);
    this.#places = new Places("requests at once", settings.requestsMax);
    this.#gate = new Gatekeeper(keys, () => clock.elapsedMs());
    const running = (): RunningParts => {
      const found = host.running();
      if (found === undefined) throw adminErrors.starting({ state: host.state() });
      return found;
    };
    const totals = new Totals(clock);
    this.#handlers = {
      ...nodeHandlers(host, tasks, clock),
      ...sessionHandlers(running, { clock, tasks, totals }),
      ...messageHandlers(running, clock, totals, settings.publishLimits),
      ...storageHandlers(running),
      ...userHandlers(running),
      ...clusterHandlers(running),
      ...accessHandlers({ host, keys, audit, tasks, traces, running }),
    };
  }

  /** What every request passes, whatever it asks for. */
  async guard(context: Ask, next: () => Promise<void>): Promise<void> {
    checkSource((name) => context.req.header(name), this.#settings.hosts);
    try {
      await next();
    } finally {
      const giveBack = context.get("giveBack");
      const whenSent = context.get("isStream") ? undefined : context.env.whenSent;
      if (giveBack !== undefined && whenSent !== undefined) whenSent(giveBack);
      else giveBack?.();
    }
    // Not by `context.header`, which makes the answer anew for each.
    const { headers } = context.res;
    headers.set("cache-control", "no-store");
    headers.set("x-content-type-options", "nosniff");
    headers.set("referrer-policy", "no-referrer");
  }

  async run(name: OperationName, context: Ask): Promise<Response> {
    const operation = operations[name];
    const caller = this.#caller(context);
    const isChange = "change" in operation;
    let body: unknown;
    try {
      checkRole(caller, operation.role, name);
      if (!("byRules" in operation)) checkNoUser(caller, name);
      if (!("always" in operation)) this.#needsReady();
      body = await readBody(context, this.#settings.bodyBytesMax);
      // Its sender may have held it back for a minute.
      this.#needsKey(caller);
      const raw = {
        params: parseSegments(context.req.param()),
        query: new URL(context.req.url).searchParams,
        body,
      };
      const input = checkInput(name, raw);
      const handler = this.#handlers[name] as (input: unknown, ...rest: Asked) => unknown;
      const isAbandoned = (): boolean =>
        context.env.socket?.destroyed === true || this.#parts.host.running() === undefined;
      context.set("isBegun", true);
      const result = await handler(input, caller, isAbandoned);
      // To its readers a store that closes looks like the end of what they read.
      if (!isChange && !("always" in operation)) this.#needsReady();
      if (isChange) await this.#audit({ name, context, caller, body, error: undefined });
      return jsonAnswer(result);
    } catch (failure) {
      const error = this.#parts.host.running()?.cluster?.explain(failure) ?? failure;
      if (isChange) await this.#audit({ name, context, caller, body, error });
      throw error;
    }
  }

  live(): Response {
    const hasFailed = this.#parts.host.state() === "failed";
    return answer(hasFailed ? "failed\n" : "ok\n", textType, hasFailed ? 503 : 200);
  }

  async ready(context: Ask): Promise<Response> {
    const { host } = this.#parts;
    const state = host.state();
    const checks = state === "ready" ? await host.checks() : [];
    const failed = checks.filter((check) => check.state === "failed").map(({ name }) => name);
    const isReady = state === "ready" && failed.length === 0;
    const reason = state === "ready" ? failed.join(", ") : state;
    const status = isReady ? 200 : 503;
    const verdict = isReady ? "ready" : `not ready: ${reason}`;
    if (context.req.query("verbose") === undefined) {
      return answer(isReady ? "ok\n" : `${verdict}\n`, textType, status);
    }
    const lines = checks.map((check) => `[${check.state}] ${check.name}: ${check.message}\n`);
    const progress = state === "starting" ? `${host.progress()}\n` : "";
    return answer(`${verdict}\n${progress}${lines.join("")}`, textType, status);
  }

  startup(): Response {
    const { host } = this.#parts;
    const state = host.state();
    if (state === "starting") return answer(`starting: ${host.progress()}\n`, textType, 503);
    return state === "failed" ? answer("failed\n", textType, 503) : answer("started\n", textType);
  }

  async metrics(context: Ask): Promise<Response> {
    if (!this.#settings.openMetrics) this.#callerOfAll(context, "viewer", "/metrics");
    const { host, metrics = [] } = this.#parts;
    this.#scrape ??= metricsText(familiesOf([...host.metrics(), ...metrics])).finally(() => {
      this.#scrape = undefined;
    });
    return answer(await this.#scrape, metricsContentType);
  }

  events(context: Ask): Response {
    const caller = this.#callerOfAll(context, "viewer", "events");
    const { keys } = this.#parts;
    const headers = { "content-type": "text/event-stream" };
    if (isHead(context)) return context.body(null, 200, headers);
    context.set("isStream", true);
    return context.body(
      this.#events.open({ keyId: caller.keyId, mayRead: () => keys.has(caller.keyId) }),
      200,
      headers,
    );
  }

  /** The file of an export, as NDJSON. It has payloads. */
  async download(context: Ask): Promise<Response> {
    const caller = this.#callerOfAll(context, "operator", "to see payloads");
    const { path, bytes } = this.#parts.tasks.exported(context.req.param("task") ?? "");
    const headers = {
      "content-type": "application/x-ndjson",
      "content-length": String(bytes),
      "content-disposition": "attachment",
    };
    if (isHead(context)) return context.body(null, 200, headers);
    context.set("isStream", true);
    const mayRead = (): boolean => this.#parts.keys.has(caller.keyId);
    const file = await this.#downloads.open(path, bytes, caller.keyId, mayRead);
    return context.body(file, 200, headers);
  }

  problem(context: Ask, error: unknown): Response {
    const { logger, helpOf } = this.#parts;
    const problem = problemOf(error, helpOf);
    if (problem.kind === "internal") {
      logger.error("admin.request_failed", {
        method: context.req.method,
        route: routePath(context),
        error: toError(error),
      });
    }
    const headers: Record<string, string> = {};
    if (problem.status === 401) headers["www-authenticate"] = "Bearer";
    const isForNow = problem.status === 429 || problem.status === 503;
    if (isForNow && isRepeatable(context, problem.code)) headers["retry-after"] = "5";
    return answer(JSON.stringify(problem), problemType, problem.status, headers);
  }

  /**
   * Who asks, with a place until it is answered: slow bodies of one key leave room for others. Nothing
   * waits for what strangers send, so they need none, and probes find a busy node alive.
   */
  #caller(context: Ask): Caller {
    const caller = this.#gate.admit((name) => context.req.header(name), context.env.remote);
    context.set("giveBack", this.#places.take(caller.keyId));
    return caller;
  }

  /** Of what tells of all topics, beside the operations. */
  #callerOfAll(context: Ask, needs: Role, what: string): Caller {
    const caller = this.#caller(context);
    checkRole(caller, needs, what);
    checkNoUser(caller, routePath(context));
    return caller;
  }

  #needsKey({ keyId }: Caller): void {
    if (this.#parts.keys.has(keyId)) return;
    throw adminErrors.unauthenticated({ reason: "this one was revoked" });
  }

  #needsReady(): void {
    const { host } = this.#parts;
    if (host.running() === undefined) throw adminErrors.starting({ state: host.state() });
  }

  /** What was refused for its role or input is audited as well: somebody tried. */
  async #audit({ name, context, caller, body, error }: Audited): Promise<void> {
    const { audit, clock, helpOf } = this.#parts;
    const problem = error === undefined ? undefined : problemOf(error, helpOf);
    const needs = operations[name].role;
    const entry = {
      timeMs: Math.floor(clock.wallUs() / 1000),
      key: caller.keyName,
      role: caller.role,
      remote: caller.remote,
      operation: name,
      target: targetOf(parseSegments(context.req.param()), context.req.query(), body),
      status: problem?.status ?? 200,
      code: problem?.code,
    };
    await audit.add(entry, trailOf(caller.role, needs, problem?.code));
  }
}

/**
 * Clients repeat by themselves what has `retry-after`. A POST may count twice, and few codes prove
 * that nothing of it happened: a stop may come between a write and its answer.
 */
function isRepeatable(context: Ask, code: string): boolean {
  return context.req.method !== "POST" || !context.get("isBegun") || code === "ADMIN_BUSY";
}

const refusals = new Set<string | undefined>([
  "ADMIN_FORBIDDEN",
  "ADMIN_KEY_OF_USER",
  "ADMIN_TOPIC_DENIED",
]);

function trailOf(role: Role, needs: Role, code: string | undefined): AuditTrail {
  // A handler may ask for more than its operation does: a drop as a task.
  if (!isAllowed(role, needs) || refusals.has(code)) return "refused";
  if (needs === "admin") return "admin";
  return role === "admin" ? "byAdmin" : "operator";
}

type Audited = {
  readonly name: OperationName;
  readonly context: Ask;
  readonly caller: Caller;
  readonly body: unknown;
  /** Why it was refused or failed. */
  readonly error: unknown;
};

/** Names in a query or body that say what a change is about; never what it carries. */
const telling = [
  ...["clientId", "clientIdPrefix", "topic", "name", "kind", "database", "filter", "state"],
  ...["role", "user", "untilUs", "backlog", "dropped", "all"],
];
const targetLengthMax = 200;

type Texts = Readonly<Record<string, string | undefined>>;

function targetOf(params: Texts, query: Texts, body: unknown): string {
  const said = (typeof body === "object" && body !== null ? body : {}) as Record<string, unknown>;
  const names = telling.flatMap((key) => {
    const value = said[key] ?? query[key];
    return value === undefined || typeof value === "object" ? [] : [`${key}=${value}`];
  });
  // First: no long name pushes them out.
  const dry = said.dryRun === true ? ["(dry run)"] : [];
  const forced = said.force === true || query.force === "true" ? ["(forced)"] : [];
  const parts = [...dry, ...forced, ...Object.values(params), ...names];
  return withoutKeys(parts.join(" ")).slice(0, targetLengthMax);
}

/** Undefined without a body. @throws ADMIN_BODY_TOO_LARGE, ADMIN_BODY_UNREADABLE. */
async function readBody(context: Ask, limitBytes: number): Promise<unknown> {
  if (context.req.method === "GET" || isHead(context)) return undefined;
  const body = context.env.body?.() ?? context.req.raw.body;
  if (body === null) return undefined;
  // Said beforehand: nobody waits for what will be refused.
  if (Number(context.req.header("content-length") ?? 0) > limitBytes) {
    throw adminErrors.bodyTooLarge({ limitBytes });
  }
  const bytes = await bytesOf(body, limitBytes);
  if (bytes.length === 0) return undefined;
  const type = context.req.header("content-type") ?? "";
  if (!/^application\/json\b/i.test(type)) {
    throw adminErrors.bodyUnreadable({ reason: "its content type is not application/json" });
  }
  try {
    return parseJson(bytes.toString("utf8"));
  } catch (error) {
    throw adminErrors.bodyUnreadable({ reason: toError(error).message.slice(0, 100) });
  }
}

async function bytesOf(body: AsyncIterable<Uint8Array>, limitBytes: number): Promise<Buffer> {
  const chunks: Uint8Array[] = [];
  let sizeBytes = 0;
  try {
    for await (const chunk of body) {
      sizeBytes += chunk.length;
      if (sizeBytes > limitBytes) throw adminErrors.bodyTooLarge({ limitBytes });
      chunks.push(chunk);
    }
  } catch (error) {
    if (isCodedError(error)) throw error;
    // Whoever sent it went away: no fault of ours.
    throw adminErrors.bodyUnreadable({ reason: "it was cut off" });
  }
  return Buffer.concat(chunks);
}
