// A message on its way from a client, and what of it is to be written.

import type { AppendRequest, Ttv } from "../store/index.ts";

/** A message on its way; its commit time is filled in when it has one. */
export type Message = Omit<Ttv, "timeUs"> & { timeUs: number };

/** What has to be written before a publish counts. */
export type PublishPlan = {
  readonly retained: "put" | "clear" | undefined;
  readonly append:
    | Pick<AppendRequest, "keep" | "evidence" | "writer" | "isWantedLate" | "room">
    | undefined;
};

/** Nothing has to be written, as far as is known here. */
export const undecided: PublishPlan = { retained: undefined, append: undefined };

/** Of a message at QoS 0 that was to be stored, and has been given up. */
export const givenUp: PublishPlan = { retained: undefined, append: undefined };
