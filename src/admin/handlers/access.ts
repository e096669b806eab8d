// API keys, the audit log, tasks, traces.

import { type AuditLog, type AuditPosition, auditTrails } from "../audit.ts";
import { limitDefault } from "../contract/values.ts";
import {
  decodeCursor,
  encodeCursor,
  given,
  type Handlers,
  isPlace,
  listOf,
  type Running,
} from "../handler-types.ts";
import type { ApiKeys } from "../keys.ts";
import type { AdminHost } from "../ports.ts";
import type { Tasks } from "../tasks.ts";
import type { Traces } from "../traces.ts";
import { type TaskHandlers, taskHandlers } from "./tasks.ts";

export type AccessHandlers = TaskHandlers &
  Handlers<
    | "listKeys"
    | "createKey"
    | "deleteKey"
    | "listAudit"
    | "listTraces"
    | "startTrace"
    | "readTrace"
    | "stopTrace"
  >;

export type AccessParts = {
  readonly host: AdminHost;
  readonly keys: ApiKeys;
  readonly audit: AuditLog;
  readonly tasks: Tasks;
  readonly traces: Traces;
  readonly running: Running;
};

export function accessHandlers(parts: AccessParts): AccessHandlers {
  const { host, keys, audit, tasks, traces, running } = parts;
  return {
    listKeys: () => listOf(keys.list()),
    createKey: ({ body: { name, role, user } }) => keys.create(name, role, user),
    deleteKey: async ({ params: { key } }) => {
      await keys.delete(key);
      return { done: true };
    },
    listAudit: async ({ query }) => {
      const after = decodeCursor(query.after, isPosition);
      const { entries, next, total } = await audit.list(after, query.limit ?? limitDefault);
      return given({ items: [...entries], next: next && encodeCursor(next), total });
    },
    ...taskHandlers(host, tasks, running),
    listTraces: () => listOf(traces.list()),
    startTrace: ({ body: { minutes, ...what } }) =>
      traces.start(running().tap, { ...given(what), minutes }),
    readTrace: ({ params: { trace }, query: { after = 0, limit = limitDefault } }) => {
      const { lines, hasMore } = traces.lines(trace, after, limit);
      return given({ items: lines, next: hasMore ? String(lines.at(-1)?.number) : undefined });
    },
    stopTrace: ({ params: { trace } }) => traces.stop(trace),
  };
}

const isPosition = (value: unknown): value is AuditPosition =>
  Array.isArray(value) && value.length === auditTrails.length && value.every(isTrailPlace);

const isTrailPlace = (value: unknown): boolean =>
  Array.isArray(value) && value.length === 2 && value.every(isPlace);
