// The face of the session room.
export type * from "./api.ts";
export { tryReachLogs } from "./barriers.ts";
export { consumedFloors, owedReaders } from "./consumed-floor.ts";
export { keepMessage, keptBytes, leavePool } from "./core/kept-message.ts";
export { sessionErrors } from "./errors.ts";
export type { NodeWordHandler, SessionNodes } from "./nodes.ts";
export { createSessions, type SessionComponents, type SessionRegistry } from "./registry.ts";
export { type SessionCounters, type SessionSettings, sessionSettingsDefault } from "./settings.ts";
export { createUnreadLook } from "./unread.ts";
