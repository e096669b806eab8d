// What a login brings, for tests of authentication methods.

import type { PeerCertificate } from "../../src/base/index.ts";
import type { LoginRequest } from "../../src/broker/index.ts";

export function loginRequest(fields: {
  readonly userName?: string | undefined;
  readonly password?: string | undefined;
  readonly certificate?: PeerCertificate;
  readonly clientId?: string;
  readonly remote?: string;
}): LoginRequest {
  const { userName, password, certificate, clientId = "c", remote = "127.0.0.1:50000" } = fields;
  return {
    clientId,
    userName,
    password: password === undefined ? undefined : Buffer.from(password),
    certificate,
    remote,
    listener: "tcp",
  };
}
