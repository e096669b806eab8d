// Logins with user name and password against a table of users, and SCRAM logins against the same
// table. The table may be swapped at any time; who was let in by a line that is gone or has changed
// is no longer current.

import type { UserTable } from "./password-file.ts";
import { type PasswordHash, parsePasswordHash } from "./password-hash.ts";
import type { AuthMethod, Identity, LoginRequest, Verdict } from "./types.ts";
import type { PasswordVerifier } from "./verifier.ts";

export interface Users {
  /** Text of the hash. */
  find(user: string): string | undefined;
}

/** A table that is replaced as a whole. */
export class SwappedUsers implements Users {
  #table: UserTable;

  constructor(table: UserTable) {
    this.#table = table;
  }

  find(user: string): string | undefined {
    return this.#table.get(user);
  }

  swap(table: UserTable): void {
    this.#table = table;
  }
}

const busy = { kind: "unavailable", why: "too many logins are being checked" } as const;

/** `name`: as in the chain, `password_file` or `users`. */
export function passwordMethod(name: string, users: Users, verifier: PasswordVerifier): AuthMethod {
  return {
    name,
    authenticate: (request: LoginRequest): Verdict | Promise<Verdict> => {
      const { userName, password } = request;
      // A name without a password is no match, whatever the table says.
      if (userName === undefined || password === undefined) return { kind: "ignore" };
      const proof = users.find(userName);
      return verifier.verify(proof, password, request).then((answer): Verdict => {
        if (answer === "busy") return busy;
        // Nobody of that name here: a later method may know it.
        if (proof === undefined) return { kind: "ignore" };
        if (answer === "wrong") return { kind: "deny", why: "wrong password" };
        return { kind: "allow", identity: { user: userName, method: name, proof } };
      });
    },
    isCurrent: (identity) => isCurrentIn(users, identity),
  };
}

export function isCurrentIn(users: Users, { user, proof }: Identity): boolean {
  return user !== undefined && users.find(user) === proof;
}

/** The verifier of a user who may log in by SCRAM. */
export function scramVerifierOf(text: string | undefined) {
  const hash: PasswordHash | undefined = text === undefined ? undefined : parsePasswordHash(text);
  return hash?.kind === "scram" ? hash : undefined;
}
