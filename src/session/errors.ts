// Errors that leave the session room. Which MQTT reason code answers one is the broker's business.

import { defineErrors } from "../base/index.ts";

export const sessionErrors = defineErrors({
  userMismatch: {
    code: "SESSION_USER_MISMATCH",
    kind: "invalid",
    message: "the session of client {clientId} belongs to another user",
    help: "Give the client an id of its own, or end the other user's session first.",
  },
  userFull: {
    code: "SESSION_USER_FULL",
    kind: "limit",
    message: "user {user} has {max} durable sessions already, as many as sessions.perUserMax lets",
    help: "End some of them, give clients other users, or raise sessions.perUserMax.",
  },
  overtaken: {
    code: "SESSION_OVERTAKEN",
    kind: "retry",
    message: "client {clientId} has connected to another node meanwhile, or waits no longer",
    help: "Two connections of one client id came at the same time; one of them is served. See that no two clients have the same id.",
  },
  clientRestless: {
    code: "SESSION_CLIENT_RESTLESS",
    kind: "retry",
    message: "the session of client {clientId} was not changed: it connected anew {max} times",
    help: "Try again. See that no two clients have the same id, or take away its login first.",
  },
  putUnheard: {
    code: "SESSION_PUT_UNHEARD",
    kind: "retry",
    message: "no majority says whether client {clientId} may put a retained message here",
    help: "It was not stored. See which nodes answer with `flagstone cluster status`; the client may publish it again.",
  },
  putFenced: {
    code: "SESSION_PUT_FENCED",
    kind: "conflict",
    message: "client {clientId} has gone on at another node: its retained message is not put here",
    help: "The client publishes it again at its new node. Nothing needs to be done.",
  },
  groupUnsettled: {
    code: "SESSION_GROUP_UNSETTLED",
    kind: "retry",
    message: "a shared group of this session was not brought up to date within {waitedMs} ms",
    help: "The state shard of the group has no leader or no majority; see `cluster status`. The client may try again.",
  },
  willBehind: {
    code: "SESSION_WILL_BEHIND",
    kind: "retry",
    message: "an earlier will of this client for the same topic is not published yet",
    help: "It is tried again behind that one; see why that one has failed.",
  },
  stopped: {
    code: "SESSION_STOPPED",
    kind: "closed",
    message: "the session of client {clientId} is no longer attached to this connection",
    help: "The client has connected again or the connection has ended; nothing to do.",
  },
  closed: {
    code: "SESSION_ROOM_CLOSED",
    kind: "closed",
    message: "sessions are closed: the broker is stopping",
    help: "Connect again once the broker has started.",
  },
  recordCorrupt: {
    code: "SESSION_RECORD_CORRUPT",
    kind: "corrupt",
    message: "session record {record} cannot be read: {reason}",
    help: "The stored session is damaged; discard it with a clean start or with `flagstone sessions end`, or restore a backup.",
  },
  recordVersion: {
    code: "SESSION_RECORD_VERSION",
    kind: "corrupt",
    message: "session record {record} has version {version}; this build reads up to {known}",
    help: "The data directory was written by a newer Flagstone; run that version.",
  },
  pageInvalid: {
    code: "SESSION_PAGE_INVALID",
    kind: "invalid",
    message: "{what} of the page cannot be used; at most {max} entries at a time",
    help: "Give a countMax from 1, and as `after` nothing but the `next` of the page before.",
  },
  retainedTopicTooLong: {
    code: "SESSION_RETAINED_TOPIC_TOO_LONG",
    kind: "invalid",
    message: "a retained topic has at most {max} bytes, this one has {size}",
    help: "Shorten the topic, or publish it without RETAIN.",
  },
});
