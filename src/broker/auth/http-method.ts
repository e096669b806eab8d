// A service that is asked about each login. It gets the credentials as JSON and answers
//
//   {"result": "allow" | "deny" | "ignore", "user": "...", "rights": {...}, "expires": <seconds>}
//
// Anything else, an answer too late or too long, a status other than 200: the login is refused for
// now. Nothing of the answer but its verdict is logged.

import { isUtf8 } from "node:buffer";
import { parseGrants } from "../acl/rules.ts";
import { brokerErrors } from "../errors.ts";
import { type HttpAsk, HttpService } from "../http-service.ts";
import type { AuthMethod, LoginRequest, Verdict } from "./types.ts";

const usPerS = 1_000_000;

export class HttpMethod implements AuthMethod {
  readonly name = "http";
  readonly #service: HttpService;

  constructor(ask: HttpAsk, requestsMax: number) {
    this.#service = new HttpService("the http method", ask, requestsMax);
  }

  authenticate(request: LoginRequest): Promise<Verdict> {
    // JSON would make one of many. Not passed on either: the service might have denied its user.
    if (request.password !== undefined && !isUtf8(request.password)) {
      return Promise.resolve({ kind: "deny", why: "the http method takes passwords in UTF-8" });
    }
    return this.#service.ask(questionOf(request), (answer) => verdictOf(request, answer));
  }
}

function questionOf({ clientId, userName, password, certificate, remote, listener }: LoginRequest) {
  return {
    clientId,
    userName,
    remote,
    listener,
    password: password?.toString("utf8"),
    certificate: certificate && { commonName: certificate.commonName },
  };
}

function verdictOf(request: LoginRequest, answer: Readonly<Record<string, unknown>>): Verdict {
  const { result, user, rights, expires } = answer;
  if (result === "ignore") return { kind: "ignore" };
  if (result === "deny") return { kind: "deny", why: "the http method denied" };
  if (result !== "allow") throw unreadable();
  const name = user ?? (request.userName === "" ? undefined : request.userName);
  if (name !== undefined && (typeof name !== "string" || name === "")) throw unreadable();
  if (expires !== undefined && !Number.isSafeInteger(expires)) throw unreadable();
  return {
    kind: "allow",
    identity: {
      user: name,
      method: "http",
      grants: parseGrants(rights),
      ...(typeof expires === "number" && { expiresUs: expires * usPerS }),
    },
  };
}

function unreadable(): Error {
  return brokerErrors.hookUnreadable();
}
