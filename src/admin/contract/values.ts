// Pieces that bodies, queries and answers of the HTTP API are made of. Texts from outside are bounded
// here, before anything looks at them.
//
// Queries and path parameters arrive as text: `wholeText` and `flagText` take them from there. In
// answers a value that is not there is left out, never null.

import * as v from "valibot";

/** Longest client id, topic or filter taken, in UTF-16 units. */
export const textLengthMax = 65_535;
export const pageItemsMax = 1000;
const cursorLengthMax = 90_000;

/** Characters that no name, topic or client id may hold. */
const noNul = v.check<string, string>((text) => !text.includes("\u0000"), "holds U+0000");

export const clientId = v.pipe(
  v.string(),
  v.minLength(1),
  v.maxLength(textLengthMax),
  noNul,
  v.description("MQTT client id"),
);
export const topic = v.pipe(
  v.string(),
  v.minLength(1),
  v.maxLength(textLengthMax),
  noNul,
  v.check((text) => !/[+#]/.test(text), "a topic has no wildcards"),
  v.description("topic name, without wildcards"),
);
export const filter = v.pipe(
  v.string(),
  v.minLength(1),
  v.maxLength(textLengthMax),
  noNul,
  v.description("topic filter"),
);
/** Of databases, holds and keys. */
export const name = v.pipe(
  v.string(),
  v.regex(/^[a-z][a-z0-9_-]{0,63}$/, "1 to 64 of a-z, 0-9, _ and -, beginning with a letter"),
);
export const whole = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
export const timeUs = v.pipe(whole, v.description("microseconds since 1970, UTC"));
export const amount = v.pipe(v.number(), v.description("not negative"));
export const qos = v.picklist([0, 1, 2]);

export function wholeText(min: number, max: number, description: string) {
  return v.pipe(
    v.string(),
    v.regex(/^\d{1,16}$/, "a whole number is expected"),
    v.transform(Number),
    v.number(),
    v.integer(),
    v.minValue(min),
    v.maxValue(max),
    v.description(description),
  );
}

export function flagText(description: string) {
  return v.pipe(
    v.picklist(["true", "false"]),
    v.transform((text) => text === "true"),
    v.boolean(),
    v.description(description),
  );
}

const cursor = v.pipe(
  v.string(),
  v.minLength(1),
  v.maxLength(cursorLengthMax),
  noNul,
  v.description("`next` of the page before"),
);

/** Of every list that may be long. */
export const pageQuery = {
  after: v.optional(cursor),
  limit: v.optional(wholeText(1, pageItemsMax, "items of a page; 100 when it is not given")),
};

/** The same in a body. */
export const pageBody = {
  after: v.optional(cursor),
  limit: v.optional(v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(pageItemsMax))),
};

export const limitDefault = 100;

/** Up to here a list that has to be walked is counted without being asked to. */
export const totalMax = 10_000;

const countWish = v.pipe(
  v.picklist(["bounded", "exact", "none"]),
  v.description(
    "how the first page counts: bounded (the default) up to 10,000 items and for 2 s; exact however long it takes",
  ),
);
export type CountWish = v.InferOutput<typeof countWish>;

const totalIs = v.pipe(
  v.picklist(["exact", "moreThan", "atLeast"]),
  v.description("moreThan: the count came to its bound of items; atLeast: to that of time"),
);
export type TotalIs = v.InferOutput<typeof totalIs>;

export const pageMissed = v.pipe(
  v.object({
    count: v.optional(v.pipe(whole, v.description("not for the key of a user"))),
    estimated: v.pipe(v.boolean(), v.description("the count is an upper bound")),
  }),
  v.description(
    "messages of the range that retention, expiry, a quota, an operator or damage removed; pages add up",
  ),
);
export type PageMissed = v.InferOutput<typeof pageMissed>;

/** Of a list that has to be walked to be counted. */
export const countedPageQuery = { ...pageQuery, count: v.optional(countWish) };

/** A page: `next` is absent at the end, `total` where nothing was counted. */
export function pageOf<T extends v.GenericSchema>(item: T) {
  return v.object({
    items: v.array(item),
    next: v.optional(v.string()),
    total: v.optional(v.pipe(whole, v.description("items of all pages together"))),
  });
}

/** The total is that of the first page, and `totalIs` comes with it. */
export function countedPageOf<T extends v.GenericSchema>(item: T) {
  return v.object({ ...pageOf(item).entries, totalIs: v.optional(totalIs) });
}

export function listOf<T extends v.GenericSchema>(item: T) {
  return v.object({ items: v.array(item), total: whole });
}

/** On a cluster each row names its node, and `unanswered` those whose rows are missing. */
export function listByNodeOf<T extends v.ObjectEntries>({ entries }: { readonly entries: T }) {
  const item = v.object({ ...entries, node: v.optional(whole), nodeName: v.optional(v.string()) });
  const silent = v.object({ node: whole, nodeName: v.string(), reason: v.string() });
  return v.object({ ...listOf(item).entries, unanswered: v.optional(v.array(silent)) });
}
