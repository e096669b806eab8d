// The methods of a listener in their order. The first that allows or denies decides; when all ignore
// a login it is refused. Nothing that fails lets anybody in.
//
// An exchange that has a place in the chain keeps that order: the methods before it are asked as for
// a CONNECT with its user's name and no password. Whoever gets in has finished the exchange too.

import type {
  AuthMethod,
  AuthPort,
  Exchange,
  ExchangeMethod,
  ExchangeStep,
  Identity,
  LoginRequest,
  Verdict,
} from "./types.ts";

export class AuthChain implements AuthPort {
  readonly #methods: readonly AuthMethod[];
  readonly #exchanges: ReadonlyMap<string, ExchangeMethod>;

  constructor(methods: readonly AuthMethod[], exchanges: readonly ExchangeMethod[] = []) {
    this.#methods = methods;
    this.#exchanges = new Map(exchanges.map((method) => [method.name, method]));
  }

  authenticate(request: LoginRequest): Verdict | Promise<Verdict> {
    return ask(this.#methods, request, 0, unknown);
  }

  begin(name: string, request: LoginRequest): Exchange | undefined {
    const method = this.#exchanges.get(name);
    if (method?.placeOf === undefined) return method?.begin(request);
    const exchange = method.begin(request);
    let user: string | undefined;
    const note = (step: ExchangeStep): ExchangeStep => {
      if (step.kind === "continue") user = step.user;
      return step;
    };
    return {
      step: (data) => {
        if (user === undefined) return andThen(exchange.step(data), note);
        const place = method.placeOf?.(user);
        const index = this.#methods.findIndex((one) => one.name === place);
        const before = this.#methods.slice(0, Math.max(0, index));
        const named = { ...request, userName: user, password: undefined };
        // Before the proof is looked at: the time of a refusal must not tell a right guess.
        return andThen(ask(before, named, 0, ignored), (verdict) =>
          stepBehind(verdict, exchange, data),
        );
      },
    };
  }

  isCurrent(identity: Identity): boolean {
    const method =
      this.#methods.find(({ name }) => name === identity.method) ??
      this.#exchanges.get(identity.method);
    if (method === undefined) return false;
    return method.isCurrent?.(identity) ?? true;
  }
}

const ignored: Verdict = { kind: "ignore" };
const unknown: Verdict = { kind: "deny", why: "no method knows this client" };

// Without a promise where no method needs one: anonymous logins are the hot way.
function ask(
  methods: readonly AuthMethod[],
  request: LoginRequest,
  from: number,
  otherwise: Verdict,
): Verdict | Promise<Verdict> {
  for (let at = from; at < methods.length; at++) {
    const verdict = (methods[at] as AuthMethod).authenticate(request);
    if (verdict instanceof Promise) {
      return verdict.then((found) =>
        found.kind === "ignore" ? ask(methods, request, at + 1, otherwise) : found,
      );
    }
    if (verdict.kind !== "ignore") return verdict;
  }
  return otherwise;
}

/** `verdict`: of the methods before the exchange. */
function stepBehind(
  verdict: Verdict,
  exchange: Exchange,
  data: Buffer | undefined,
): ExchangeStep | Promise<ExchangeStep> {
  if (verdict.kind === "ignore") return exchange.step(data);
  if (verdict.kind === "deny") return { kind: "failed", why: verdict.why };
  if (verdict.kind !== "allow") return verdict;
  return andThen(exchange.step(data), (step) =>
    step.kind === "done" ? { ...step, identity: verdict.identity } : step,
  );
}

/** Goes on at once with what is there, later with what is to come. */
export function andThen<T, R>(
  value: T | Promise<T>,
  next: (value: T) => R | Promise<R>,
): R | Promise<R> {
  return value instanceof Promise ? value.then(next) : next(value);
}

/** Lets everybody in without a name. Credentials are not looked at. */
export const everybody: AuthMethod = {
  name: "anonymous",
  authenticate: () => ({ kind: "allow", identity: { user: undefined, method: "anonymous" } }),
};

/** Behind other methods: only who brings no credentials, so that a wrong password stays wrong. */
export const withoutCredentials: AuthMethod = {
  name: "anonymous",
  authenticate: (request) =>
    request.userName === undefined && request.password === undefined
      ? everybody.authenticate(request)
      : { kind: "ignore" },
};

export type CertificateUser = "common_name" | "alternative_name";

/** The user is who the certificate says; the transport has verified it. */
export function certificateMethod(field: CertificateUser): AuthMethod {
  return {
    name: "certificate",
    authenticate: ({ certificate, userName }) => {
      if (certificate === undefined) return { kind: "ignore" };
      const user =
        field === "common_name" ? certificate.commonName : certificate.alternativeNames[0];
      if (user === undefined) return { kind: "deny", why: `the certificate has no ${field}` };
      if (userName !== undefined && userName !== "" && userName !== user) {
        return { kind: "deny", why: "another user name than the certificate's" };
      }
      return { kind: "allow", identity: { user, method: "certificate" } };
    },
  };
}
