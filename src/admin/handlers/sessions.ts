// Clients, durable sessions and their subscriptions.

import type { Clock } from "../../base/index.ts";
import type { SessionQuery } from "../../session/index.ts";
import { limitDefault } from "../contract/values.ts";
import type { AnswerOf, InputOf } from "../contract.ts";
import { adminErrors } from "../errors.ts";
import { given, type Handlers, missing, pageRequest, type Running } from "../handler-types.ts";
import { messageView, payloadShown } from "../message-view.ts";
import {
  countSubscriptions,
  subscriptionPage,
  subscriptionView,
  walkSlices,
} from "../subscription-walk.ts";
import type { Tasks } from "../tasks.ts";
import type { Totals } from "../totals.ts";

export type SessionHandlers = Handlers<
  | "listClients"
  | "getClient"
  | "kickClient"
  | "admitClients"
  | "listSessions"
  | "getSession"
  | "listWaitingStreams"
  | "peekBacklog"
  | "purgeSessions"
  | "endSessions"
  | "removeSubscription"
  | "listSubscriptions"
  | "listSharedGroups"
>;

export function sessionHandlers(
  running: Running,
  {
    clock,
    tasks,
    totals,
  }: {
    readonly clock: Clock;
    readonly tasks: Pick<Tasks, "cancelEvacuations">;
    readonly totals: Totals;
  },
): SessionHandlers {
  return {
    listClients: async ({ query }) => {
      const countMax = query.limit ?? limitDefault;
      const { clientIdPrefix: prefix = "", after = "" } = query;
      const { clients, next, total } = await running().clients.list(
        { prefix, after, countMax },
        walkSlices(clock),
      );
      return given({ items: [...clients], next, total });
    },
    getClient: ({ params: { clientId } }) => {
      const client = running().clients.get(clientId);
      if (client === undefined) throw missing("connected client", clientId);
      return client;
    },
    kickClient: ({ params: { clientId } }) => {
      if (!running().clients.kick(clientId)) throw missing("connected client", clientId);
      return { done: true };
    },
    admitClients: async () => {
      const { door } = running();
      await tasks.cancelEvacuations();
      door.open();
      if (door.isShut) throw adminErrors.nodeLeaving({});
      return { done: true };
    },
    listSessions: async ({ query: { after, limit, ...filters } }) => {
      const page = await running().sessions.list(given(filters), pageRequest({ after, limit }));
      return given({ items: [...page.sessions], next: page.next, total: page.total });
    },
    getSession: async ({ params: { clientId } }) => {
      const detail = await running().sessions.get(clientId);
      if (detail === undefined) throw missing("durable session of client", clientId);
      return { ...detail, filters: detail.filters.map(subscriptionView) };
    },
    listWaitingStreams: async ({ params: { clientId } }) => {
      const { sessions, operator } = running();
      const reading = await sessions.readingOf(clientId);
      if (reading === undefined) throw missing("durable session of client", clientId);
      const { filters, positions } = reading;
      const nowUs = clock.wallUs();
      const { streams, isComplete } = await operator.waiting(filters, { positions, nowUs });
      const items = streams.map((stream) => ({
        ...stream,
        lagMs: Math.max(0, Math.round((nowUs - stream.fromUs) / 1000)),
      }));
      return { items, isComplete };
    },
    peekBacklog: ({ params: { clientId }, query }, caller, isAbandoned) => {
      const show = payloadShown(query.payload, caller);
      const { sessions } = running();
      const page = async (after: string | undefined) => {
        const found = await sessions.peek(clientId, pageRequest({ after, limit: query.limit }));
        if (found === undefined) throw missing("durable session of client", clientId);
        const items = found.messages.map(({ message, qos, inFlight }) => ({
          ...messageView(message, show),
          qos,
          inFlight,
        }));
        return { items, next: found.next };
      };
      const count = () => sessions.countBacklog(clientId);
      return totals.page({ page, count }, { query, caller, isAbandoned });
    },
    purgeSessions: ({ body }) => changeSessions(running, "purge", body),
    endSessions: ({ body }) => changeSessions(running, "end", body),
    removeSubscription: async ({ params: { clientId }, query: { filter } }) => {
      await running().reach?.states(clientId);
      const isRemoved = await running().sessions.removeSubscription(clientId, filter);
      if (isRemoved === undefined) throw missing("durable session of client", clientId);
      if (!isRemoved) throw missing("subscription to", filter);
      return { done: true };
    },
    listSubscriptions: ({ query }, caller, isAbandoned) => {
      const parts = running();
      const page = (after: string | undefined) =>
        subscriptionPage(parts, clock, { ...query, after });
      const count = () => countSubscriptions(parts, clock, query);
      return totals.page({ page, count }, { query, caller, isAbandoned });
    },
    listSharedGroups: ({ query: { prefix, backlog, ...page } }) => {
      const asked = given({ prefix, backlog });
      const { groups, next, total } = running().sharedGroups.list(asked, pageRequest(page));
      return given({ items: [...groups], next, total });
    },
  };
}

async function changeSessions(
  running: Running,
  change: "purge" | "end",
  body: InputOf<"purgeSessions">["body"],
): Promise<AnswerOf<"purgeSessions">> {
  const { dryRun, after, limit, all: _all, ...filters } = body;
  const { sessions, reach } = running();
  const query: SessionQuery = given(filters);
  const { clientId } = query;
  const asksBacklog = change === "purge" || query.backlog !== undefined;
  await Promise.all([reach?.states(clientId), asksBacklog && reach?.logs()]);
  const changed = await sessions[change](query, { ...pageRequest({ after, limit }), dryRun });
  // Not asked before: a damaged session can be ended, but not shown.
  const isFound = changed.clientIds.length + changed.spared.length > 0;
  if (!isFound && clientId !== undefined && (await sessions.get(clientId)) === undefined) {
    throw missing("durable session of client", clientId);
  }
  const spared = changed.spared.length > 0 ? [...changed.spared] : undefined;
  return given({ clientIds: [...changed.clientIds], spared, next: changed.next, dryRun });
}
