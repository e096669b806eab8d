// The HTTP server: a socket, the application, and their end. It opens before the node is ready, so that
// orchestrators can watch a start, and closes last, so that they see it drain.

import type { Server, ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { createAdaptorServer, type HttpBindings } from "@hono/node-server";
import {
  type Clock,
  type Counters,
  createCounters,
  type Disk,
  joinPath,
  type Logger,
  type Random,
  toError,
} from "../base/index.ts";
import { LimitedLog } from "../broker/index.ts";
import { limitPerAddress } from "./address-limit.ts";
import { answer, textType } from "./answer.ts";
import { type AdminApp, createAdminApp, type RequestEnvironment } from "./app.ts";
import { AuditLog } from "./audit.ts";
import { ApiKeys } from "./keys.ts";
import { PacedReads } from "./paced-reads.ts";
import type { AdminHost } from "./ports.ts";
import type { AdminSettings } from "./settings.ts";
import { Tasks } from "./tasks.ts";
import { Traces } from "./traces.ts";

export type AdminComponents = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly version: string;
  readonly helpOf: (code: string) => string;
};

export type AdminServer = {
  readonly host: string;
  /** The one that was given where the settings said 0. */
  readonly port: number;
  readonly tasks: Tasks;
  readonly audit: Pick<AuditLog, "alarms">;
  /** Its secret, which is not kept: call it when that can be told. Undefined where there is a key. */
  createFirstKey(): Promise<string | undefined>;
  /** Stops long work, which the next start goes on with. Before the store closes. */
  stopTasks(): Promise<void>;
  close(): Promise<void>;
  /** Gives the address back, and leaves the rest as it is: the machine beneath has died. */
  abandon(): Promise<void>;
};

/** Files of this room in the data directory. */
const folderName = "admin";
const headersMs = 10_000;
const requestMs = 60_000;
/** Who takes nothing of an answer for so long is let go; Node may see it only at its second look. */
const stallMsMax = 60_000;
/** Open connections, strangers' too: beyond they are closed, and the broker keeps its descriptors. */
const connectionsMax = 512;
const connectionsOfAddressMax = 256;
/** Answers behind the one that a connection is at; each is whole in memory. Beyond it is closed. */
const queuedMax = 4;
/** A URL may hold a topic or client id of 64 KiB, each byte of it as `%XX`. */
const headerBytesMax = 200 * 1024;

const cutHelp = {
  full: "too many connections",
  perAddress: "too many connections of its address",
  unanswered: "too many unanswered requests",
  stalled: "it reads nothing",
  timedOut: "its request takes too long",
  headTooLarge: "the head of its request is too large",
} as const;

const counterHelp = {
  ...cutHelp,
  floodWaits: "times that a connection to the admin port stood in line for a share of a turn",
} as const;

type ServerCounters = Counters<typeof counterHelp>;

/** @throws what the socket says when the address cannot be had (EADDRINUSE, EACCES). */
export async function openAdmin(
  settings: AdminSettings,
  dataDir: string,
  host: AdminHost,
  components: AdminComponents,
): Promise<AdminServer> {
  let rooms: Rooms | undefined;
  const server = createAdaptorServer({
    fetch: (request, env) => {
      // Node goes through all of a slice, also where its connection is closed.
      if (env.incoming.socket.destroyed) return new Response();
      return rooms?.app.fetch(request, environmentOf(env)) ?? notYet();
    },
    serverOptions: {
      headersTimeout: headersMs,
      requestTimeout: requestMs,
      maxHeaderSize: headerBytesMax,
      connectionsCheckingInterval: headersMs,
    },
    overrideGlobalObjects: false,
  }) as Server;
  server.maxConnections = connectionsMax;
  const counters = createCounters(counterHelp);
  countCutsOfNode(server, counters);
  limitPerAddress(server, connectionsOfAddressMax, () => counters.perAddress++);
  const { logger, clock } = components;
  const limited = new LimitedLog(logger, clock, 1);
  const cut: Cut = (socket, bound) => {
    if (socket.destroyed) return;
    counters[bound]++;
    limited.warn("admin.connection_cut", { remote: socket.remoteAddress, reason: cutHelp[bound] });
    socket.destroy();
  };
  const reads = new PacedReads(clock, () => counters.floodWaits++);
  server.on("connection", (socket) => reads.add(socket));
  server.on("drop", () => reads.noteArrival());
  closeQueuedAnswers(server, cut);
  closeStalled(server, cut);
  const port = await listen(server, settings);
  server.on("error", (error) => logger.warn("admin.server_error", { error: toError(error) }));
  try {
    rooms = await openRooms(settings, dataDir, host, components, counters);
  } catch (error) {
    await closeServer(server);
    throw error;
  }
  const { app, audit, tasks, traces, keys } = rooms;
  return {
    host: settings.host,
    port,
    tasks,
    audit,
    createFirstKey: () => keys.createFirst(),
    stopTasks: () => tasks.close(),
    close: async () => {
      app.close();
      traces.close();
      await tasks.close();
      await closeServer(server);
      await audit.close();
    },
    abandon: async () => {
      app.close();
      await closeServer(server);
    },
  };
}

type Cut = (socket: Socket, bound: keyof typeof cutHelp) => void;

type Rooms = {
  readonly app: AdminApp;
  readonly audit: AuditLog;
  readonly tasks: Tasks;
  readonly traces: Traces;
  readonly keys: ApiKeys;
};

async function openRooms(
  settings: AdminSettings,
  dataDir: string,
  host: AdminHost,
  components: AdminComponents,
  counters: ServerCounters,
): Promise<Rooms> {
  const { disk, clock, random, logger, version, helpOf } = components;
  const dir = joinPath(dataDir, folderName);
  await disk.makeDir(dir);
  const nowMs = (): number => Math.floor(clock.wallUs() / 1000);
  const keys = await ApiKeys.open(dir, { disk, random, logger, nowMs });
  const audit = new AuditLog(dir, settings.auditBytesMax, { disk, logger });
  const tasks = await Tasks.open(dir, { disk, clock, random, logger });
  const traces = new Traces({ clock, random, logger });
  const app = createAdminApp(settings, {
    host,
    keys,
    audit,
    tasks,
    traces,
    clock,
    disk,
    logger,
    version,
    helpOf,
    metrics: [{ kind: "counters", room: "admin", counters }],
  });
  return { app, audit, tasks, traces, keys };
}

/** Not at `clientError`: with a listener there, Node leaves the answer to it. */
function countCutsOfNode(server: Server, counters: ServerCounters): void {
  server.on("drop", () => counters.full++);
  server.on("connection", (socket: Socket) => {
    socket.on("error", ({ code }: NodeJS.ErrnoException) => {
      if (code === "ERR_HTTP_REQUEST_TIMEOUT") counters.timedOut++;
      if (code === "HPE_HEADER_OVERFLOW") counters.headTooLarge++;
    });
  });
}

/**
 * Node tells only the answer whose turn it is that its connection has closed. A stream behind it would
 * keep its place and its file for ever.
 */
function closeQueuedAnswers(server: Server, cut: Cut): void {
  const queues = new WeakMap<Socket, Set<ServerResponse>>();
  server.on("connection", (socket: Socket) => {
    const queued = new Set<ServerResponse>();
    queues.set(socket, queued);
    socket.once("close", () => {
      for (const response of queued) response.destroy().emit("close");
    });
  });
  server.on("request", ({ socket }, response) => {
    if (response.socket !== null) return;
    const queued = queues.get(socket)?.add(response);
    response.once("socket", () => queued?.delete(response));
    if ((queued?.size ?? 0) > queuedMax) cut(socket, "unanswered");
  });
}

function closeStalled(server: Server, cut: Cut): void {
  server.timeout = stallMsMax;
  server.on("request", ({ socket }, response) => {
    // With a listener Node spares the connection: an answer may take long to make.
    response.on("timeout", () => {
      if (socket.writableLength > 0) cut(socket, "stalled");
    });
  });
}

/** In the moment between the socket and the keys. */
function notYet(): Response {
  return answer("starting\n", textType, 503, { "retry-after": "1" });
}

function environmentOf(environment: unknown): RequestEnvironment {
  const { incoming, outgoing } = environment as HttpBindings;
  const { socket } = incoming;
  // The server reads away the rest of one that is refused.
  const body = () => incoming.iterator({ destroyOnReturn: false });
  const whenSent = (done: () => void) => (socket.destroyed ? done() : outgoing.once("close", done));
  return { remote: socket.remoteAddress ?? "unknown", socket, body, whenSent };
}

function listen(server: Server, { host, port }: AdminSettings): Promise<number> {
  return new Promise((resolve, reject) => {
    server.once("error", reject);
    server.listen({ host, port, exclusive: true }, () => {
      server.off("error", reject);
      const address = server.address();
      resolve(typeof address === "object" && address !== null ? address.port : port);
    });
  });
}

function closeServer(server: Server): Promise<void> {
  return new Promise((resolve) => {
    server.close(() => resolve());
    server.closeAllConnections();
  });
}
