// Retained messages, publishing, history. The key of a user gets what an MQTT client of that user
// would: its filter must be covered, and each message is asked for when it is read.

import { type Clock, type CodedError, isCodedError } from "../../base/index.ts";
import type { Retained } from "../../session/index.ts";
import type { Ttv } from "../../store/index.ts";
import { parseTopicFilter, parseTopicName, topicLimitsHighest } from "../../topic/index.ts";
import { limitDefault } from "../contract/values.ts";
import type { AnswerOf, InputOf } from "../contract.ts";
import { adminErrors } from "../errors.ts";
import type { Caller } from "../guard.ts";
import {
  decodeCursor,
  encodeCursor,
  given,
  type Handlers,
  isPlace,
  missing,
  type Running,
} from "../handler-types.ts";
import { checkRange, countHistory, type HistoryPosition, readHistory } from "../history.ts";
import { withoutKeys } from "../keys.ts";
import { messageView, payloadShown } from "../message-view.ts";
import type { OutgoingMessage } from "../ports.ts";
import type { PublishLimits } from "../settings.ts";
import type { Totals } from "../totals.ts";

export type MessageHandlers = Handlers<
  "listRetained" | "getRetained" | "deleteRetained" | "publish" | "queryHistory"
>;

/** Of messages as they are stored; an answer may be six times as long. */
const pageBytesMax = 8 * 1024 * 1024;
/** Each is read and decoded to be counted. */
const retainedPerStepMax = 100;

export function messageHandlers(
  running: Running,
  clock: Clock,
  totals: Totals,
  limits: PublishLimits,
): MessageHandlers {
  return {
    listRetained: async ({ query }, caller, isAbandoned) => {
      const show = payloadShown(query.payload, caller);
      const { text } = parseTopicFilter(query.filter ?? "#", topicLimitsHighest);
      const countMax = query.limit ?? limitDefault;
      const isShown = await readable(running, caller, text);
      const { retained } = running();
      const page = async (after: string | undefined) => {
        const { messages, next } = await retainedPage(retained, text, after, countMax, isShown);
        return { items: messages.map((message) => messageView(message, show)), next };
      };
      const count = () => countRetained(retained, text, isShown);
      return totals.page({ page, count }, { query, caller, isAbandoned });
    },
    getRetained: async ({ query: { topic, payload } }, caller) => {
      const show = payloadShown(payload, caller, "whole");
      const name = parseTopicName(topic, topicLimitsHighest);
      const isShown = await readable(running, caller, name);
      const message = await running().retained.get(name);
      if (message === undefined || !isShown(name)) throw missing("retained message at", topic);
      return messageView(message, show);
    },
    deleteRetained: ({ body }) => deleteRetained(running(), body),
    publish: async ({ body }, { user }) => {
      const { payload = "", payloadBase64 } = body;
      const topic = parseTopicName(body.topic, topicLimitsHighest);
      if (user !== undefined && !(await running().access.rightsOf(user))("publish", topic)) {
        throw denied("write", topic);
      }
      const message: OutgoingMessage = {
        topic,
        payload:
          payloadBase64 === undefined ? Buffer.from(payload) : Buffer.from(payloadBase64, "base64"),
        qos: body.qos,
        retain: body.retain,
        messageExpiryS: body.messageExpiryS,
        contentType: body.contentType,
        responseTopic:
          body.responseTopic === undefined
            ? undefined
            : parseTopicName(body.responseTopic, topicLimitsHighest),
        userProperties: body.userProperties ?? [],
      };
      if (user !== undefined) checkLimits(message, limits);
      await running().publish(message);
      return { done: true };
    },
    queryHistory: async ({ query }, caller, isAbandoned) => {
      const show = payloadShown(query.payload, caller, query.whole ? "whole" : "beginning");
      const filter = parseTopicFilter(query.filter, topicLimitsHighest).text;
      checkRange(query);
      const { store } = running();
      const wanted = {
        filter,
        isShown: await readable(running, caller, filter),
        fromUs: query.fromUs ?? 0,
        toUs: query.toUs ?? Number.MAX_SAFE_INTEGER,
      };
      const page = async (after: string | undefined) => {
        const { messages, next, missed } = await readHistory(store, clock, {
          ...wanted,
          after: decodeCursor(after, isPosition),
          countMax: query.limit ?? limitDefault,
          bytesMax: pageBytesMax,
          show: (ttv) => messageView(ttv, show),
        });
        return {
          items: [...messages],
          next: next === undefined ? undefined : encodeCursor(next),
          // The count is of whole streams, which may hold topics that are not for a user.
          missed: missed && (caller.user === undefined ? missed : { estimated: true }),
        };
      };
      const count = () => countHistory(store, wanted);
      return totals.page({ page, count }, { query, caller, isAbandoned });
    },
  };
}

/** Subscribers rely on them: some end their connection at a control character. */
function checkLimits(message: OutgoingMessage, limits: PublishLimits): void {
  const { topic, payload, contentType = "", responseTopic = "", userProperties } = message;
  const texts = [topic, contentType, responseTopic, ...userProperties.flat()];
  const sizeBytes = texts.reduce((sum, text) => sum + Buffer.byteLength(text), payload.length);
  const isBeyond = {
    maxPacketSize: sizeBytes > limits.maxPacketSizeBytes,
    topicLevelsMax: topic.split("/").length > limits.topicLevelsMax,
    userPropertiesMax: userProperties.length > limits.userPropertiesMax,
    refuseControlCharacters:
      limits.refuseControlCharacters && texts.some((text) => /\p{Cc}/u.test(text)),
    maximumQos: message.qos > limits.maximumQos,
    retainAvailable: message.retain && !limits.retainAvailable,
  };
  const [key] = Object.entries(isBeyond).find(([, is]) => is) ?? [];
  if (key === undefined) return;
  const reason = `mqtt.${key} lets no client publish this, nor the key of a user`;
  throw adminErrors.inputInvalid({ reason });
}

type IsShown = (topic: string) => boolean;

const all: IsShown = () => true;

/** Which topics within `filter` are for the caller. @throws ADMIN_TOPIC_DENIED. */
async function readable(running: Running, { user }: Caller, filter: string): Promise<IsShown> {
  if (user === undefined) return all;
  const may = await running().access.rightsOf(user);
  if (!may("subscribe", filter)) throw denied("read", filter);
  return (topic) => may("receive", topic);
}

function denied(verb: "read" | "write", topic: string): CodedError {
  return adminErrors.topicDenied({ verb, topic: withoutKeys(JSON.stringify(topic.slice(0, 200))) });
}

function isPosition(value: unknown): value is HistoryPosition {
  const { timeUs, shard, told = [] } = (value ?? {}) as Partial<HistoryPosition>;
  const isEnd = (end: unknown) => Array.isArray(end) && end.length === 2 && end.every(isPlace);
  return isPlace(timeUs) && isPlace(shard) && Array.isArray(told) && told.every(isEnd);
}

/** Pages of the room end with each shard, also with nothing on them: here one ends when it is full. */
async function retainedPage(
  retained: Retained,
  filter: string,
  after: string | undefined,
  countMax: number,
  isShown = all,
): Promise<{ messages: Ttv[]; next: string | undefined }> {
  // The room would take anything else for the end.
  if (after !== undefined && !/^\d+(:|$)/.test(after)) {
    throw adminErrors.inputInvalid({ reason: "after: not the `next` of a page" });
  }
  const messages: Ttv[] = [];
  let next = after;
  let sizeBytes = 0;
  do {
    const page = await retained.page(filter, next, countMax - messages.length);
    for (const message of page.messages.filter(({ topic }) => isShown(topic))) {
      messages.push(message);
      sizeBytes += message.frame.length;
      // Not at the end of the read: where that lies tells of topics that are not for the caller.
      if (sizeBytes >= pageBytesMax) {
        return { messages, next: retained.positionAfter(message.topic) };
      }
    }
    next = page.next;
  } while (next !== undefined && messages.length < countMax);
  return { messages, next };
}

async function* countRetained(retained: Retained, filter: string, isShown: IsShown) {
  let after: string | undefined;
  do {
    const { messages, next } = await retained.page(filter, after, retainedPerStepMax);
    yield messages.filter(({ topic }) => isShown(topic)).length;
    after = next;
  } while (after !== undefined);
}

type Clearing = Pick<ReturnType<Running>, "retained" | "publish" | "reach">;

async function deleteRetained(
  parts: Clearing,
  { filter, dryRun, after, limit }: InputOf<"deleteRetained">["body"],
): Promise<AnswerOf<"deleteRetained">> {
  const { text } = parseTopicFilter(filter, topicLimitsHighest);
  await parts.reach?.states();
  const page = await retainedPage(parts.retained, text, after, limit ?? limitDefault);
  if (!dryRun) await Promise.all(page.messages.map((message) => clear(parts, message)));
  const topics = page.messages.map(({ topic }) => topic);
  return given({ topics, next: page.next, dryRun });
}

/** As a client does it, so that who is connected hears of it (3.3.1-6). */
async function clear(parts: Clearing, message: Ttv): Promise<void> {
  try {
    await parts.publish({
      topic: parseTopicName(message.topic, topicLimitsHighest),
      payload: Buffer.alloc(0),
      qos: 0,
      retain: true,
      messageExpiryS: undefined,
      contentType: undefined,
      responseTopic: undefined,
      userProperties: [],
    });
  } catch (error) {
    // A topic that is closed to publishers, or no room to store the word: it goes all the same.
    if (!isCodedError(error) || error.code === "STORE_FATE_UNKNOWN") throw error;
    await remove(parts.retained, message);
  }
}

function remove(retained: Retained, message: Ttv): Promise<void> {
  return new Promise((resolve, reject) => {
    const done = (error: CodedError | undefined): void =>
      error === undefined ? resolve() : reject(error);
    retained.put(message, true, done);
  });
}
