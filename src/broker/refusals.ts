// The MQTT reason codes that errors of lower rooms become. Lower rooms know nothing of reason codes:
// the maps stand here, by kind, with the few codes that need an answer of their own.

import { type CodedError, isCodedError } from "../base/index.ts";
import { type ReasonCode, reason } from "../mqtt/index.ts";

/** What PUBACK and PUBREC say when a message could not be stored. */
export function publishReason(error: CodedError): ReasonCode {
  if (error.code === "SESSION_RETAINED_TOPIC_TOO_LONG") return reason.topicNameInvalid;
  if (error.kind === "limit" || error.code === "STORE_WRITE_BUFFER_FULL") {
    return reason.quotaExceeded;
  }
  return reason.implementationSpecificError;
}

/** The store takes nothing more of this connection, since its session has a newer one. */
export function isTakenOver(error: CodedError): boolean {
  return error.code === "STORE_OWNER_FENCED";
}

/** What CONNACK says when the session could not be made or resumed. */
export function connectReason(error: unknown): ReasonCode {
  if (isCodedError(error, "SESSION_USER_MISMATCH")) return reason.notAuthorized;
  if (isCodedError(error) && error.kind === "limit") return reason.quotaExceeded;
  return reason.serverUnavailable;
}

/** It has waited for a majority as long as a publish may. */
export function isUnheard(error: CodedError | undefined): boolean {
  const code = error?.code;
  return (
    code === "BROKER_NO_QUORUM" || code === "STORE_FATE_UNKNOWN" || code === "SESSION_PUT_UNHEARD"
  );
}

/** Other nodes are away or too slow: nothing is wrong with the message, and nothing is full. */
export function isOfPeers(error: CodedError): boolean {
  return isUnheard(error) || error.code === "CLUSTER_FORWARDS_CROWDED";
}

/**
 * Trying the same later may help: the message is held back instead of refused. A limit passes when it
 * is the store's own (disk, quota), which then refuses everything; the others are the message's.
 * What may yet be stored is not tried again: it would be there twice.
 */
export function mayPass(error: CodedError, isStoreRefusing: boolean): boolean {
  if (isUnheard(error)) return false;
  return error.kind === "retry" || (error.kind === "limit" && isStoreRefusing);
}
