import { describe, expect, test } from "vitest";
import { SeededRandom, SimClock } from "../../../../src/base/index.ts";
import {
  LoginThrottle,
  ThrottledAuth,
  throttleSettingsDefault,
} from "../../../../src/broker/auth/throttle.ts";
import {
  AuthChain,
  type AuthPort,
  everybody,
  type LoginRequest,
  type Verdict,
} from "../../../../src/broker/index.ts";
import { loginRequest } from "../../../support/login-request.ts";

const settings = {
  ...throttleSettingsDefault,
  ...{ failedPerNameMax: 3, failedPerAddressMax: 6, comparedPerNameMax: 4 },
};

/** Only Alice has a word; every question is counted. */
class Door implements AuthPort {
  asked = 0;
  word = "right";
  /** Of the next login. */
  clientId = "c";
  readonly clock = new SimClock();
  readonly throttle: LoginThrottle;

  constructor(changed: Partial<typeof settings> = {}) {
    this.throttle = new LoginThrottle({ ...settings, ...changed }, this.clock, new SeededRandom(1));
  }

  authenticate({ userName, password }: LoginRequest): Verdict {
    this.asked++;
    const isRight = userName === "alice" && password?.toString() === this.word;
    if (!isRight) return { kind: "deny", why: "wrong" };
    return { kind: "allow", identity: { user: userName, method: "door" } };
  }

  begin() {
    return { step: () => ({ kind: "failed", why: "wrong" }) as const };
  }

  isCurrent(): boolean {
    return true;
  }

  as(clientId: string): this {
    this.clientId = clientId;
    return this;
  }

  /** Different words, for Alice. */
  guess(count: number): void {
    for (let n = 0; n < count; n++) this.try("alice", `guess ${n}`);
  }

  /** One connection with one login. */
  try(userName: string | undefined, password: string | undefined, host = "10.0.0.1"): string {
    const request = {
      ...{ clientId: this.clientId, userName, certificate: undefined, listener: "tcp" },
      password: password === undefined ? undefined : Buffer.from(password),
      remote: `${host}:50000`,
    };
    return (new ThrottledAuth(this.throttle, this).authenticate(request) as Verdict).kind;
  }
}

describe("after too many wrong logins", () => {
  test("of a name from an address nobody is asked any more, until the minute is over", async () => {
    const door = new Door();
    const words = ["a", "b", "c", "d", "right"].map((word) => door.try("alice", word));
    expect(words).toEqual(["deny", "deny", "deny", "held", "held"]);
    expect(door.asked).toBe(3);
    await door.clock.advance(59_999);
    expect(door.try("alice", "right")).toBe("held");
    await door.clock.advance(1);
    expect(door.try("alice", "right")).toBe("allow");
  });

  test("the same name elsewhere and other names at that address get in", () => {
    const door = new Door();
    for (let n = 0; n < 4; n++) door.try("mallory", "guess");
    for (let n = 0; n < 4; n++) door.try("alice", "guess", "10.0.0.2");
    expect(door.try("alice", "right")).toBe("allow");
    expect(door.try("alice", "right", "10.0.0.2")).toBe("held");
    expect(door.try("alice", "right", "[2001:db8::1]")).toBe("allow");
  });

  test("of many names the address is held, with its whole /64", () => {
    const door = new Door();
    for (let n = 0; n < 6; n++) door.try(`user-${n}`, "guess", `[2001:db8::${n + 1}]`);
    expect(door.try("alice", "right", "[2001:db8::ff]")).toBe("held");
    expect(door.try("alice", "right", "[2001:db8:0:1::1]")).toBe("allow");
  });

  test("who was let in from there before still is, with the same word and no other", () => {
    const door = new Door();
    expect(door.try("alice", "right")).toBe("allow");
    for (let n = 0; n < 10; n++) door.try("alice", "guess");
    expect(door.try("alice", "guess")).toBe("held");
    expect(door.try("alice", "right")).toBe("allow");
    for (let n = 0; n < 10; n++) door.try(`user-${n}`, "guess");
    expect(door.try("alice", "right")).toBe("allow");
    expect(door.try("bob", "right")).toBe("held");
  });

  test("a right login forgives no guess of another at its address", () => {
    const door = new Door({ failedPerAddressMax: Infinity });
    const kinds = ["a", "b", "c", "d", "e"].map((word) => {
      expect(door.as("device").try("alice", "right")).toBe("allow");
      return door.as("guesser").try("alice", word);
    });
    expect(kinds).toEqual(["deny", "deny", "deny", "held", "held"]);
  });
});

describe("where a name was let in before", () => {
  const { failedPerNameMax, comparedPerNameMax } = settings;
  const guessesMax = failedPerNameMax + comparedPerNameMax;

  function visited(): Door {
    const door = new Door();
    for (const id of ["device", "other device"]) door.as(id).try("alice", "right");
    return door.as("guesser");
  }

  test("only so many guesses are told apart from the right word, in each minute", async () => {
    const door = visited();
    for (let minute = 0; minute < 2; minute++) {
      door.guess(guessesMax - 1);
      expect(door.as(`new ${minute}`).try("alice", "right")).toBe("allow");
      door.as("guesser").try("alice", "the last");
      expect(door.try("alice", "right")).toBe("held");
      await door.clock.advance(60_000);
    }
  });

  test("the same holds where the address is locked out by other names", () => {
    const door = visited();
    for (let n = 0; n < 20; n++) door.try(`user-${n}`, `guess ${n}`);
    expect(door.as("new").try("alice", "right")).toBe("allow");
    door.as("guesser").guess(comparedPerNameMax);
    expect(door.try("alice", "right")).toBe("held");
  });

  test("a device that repeats a wrong word locks out nobody who knows the right one", () => {
    const door = visited();
    for (let n = 0; n < 100; n++) door.try("alice", "out of date");
    expect(door.as("new").try("alice", "right")).toBe("allow");
  });

  test("its clients get in beside any guesser, and give it no new guesses", () => {
    const door = visited();
    door.guess(100);
    expect(door.as("device").try("alice", "right")).toBe("allow");
    expect(door.try("alice", "right", "10.0.0.2")).toBe("allow");
    expect(door.as("guesser").try("alice", "right")).toBe("held");
  });

  test("who knows the id of a client has one guess more", () => {
    const door = visited();
    door.guess(100);
    expect(door.as("device").try("alice", "one more")).toBe("held");
    expect(door.try("alice", "right")).toBe("held");
    expect(door.as("other device").try("alice", "right")).toBe("allow");
  });

  test("a word that is right no more passes no lockout", () => {
    const door = visited();
    door.word = "changed";
    const kinds = Array.from({ length: 5 }, () => door.as("device").try("alice", "right"));
    expect(kinds).toEqual(["deny", "deny", "deny", "held", "held"]);
  });

  test("strangers do not make it forgotten", () => {
    const door = new Door({ rememberedMax: 10 });
    door.as("device").try("alice", "right");
    for (let n = 0; n < 20; n++) door.try("mallory", "guess", `10.0.1.${n}`);
    door.as("guesser").guess(failedPerNameMax);
    expect(door.as("new").try("alice", "right")).toBe("allow");
  });
});

test("guesses that are under way together hear no more verdicts than those in turn", async () => {
  const door = new Door();
  const slow: AuthPort = {
    authenticate: async (request) => door.authenticate(request),
    begin: () => undefined,
    isCurrent: () => true,
  };
  const verdicts = ["a", "b", "c", "d", "right"].map(async (word) => {
    const request = loginRequest({ userName: "alice", password: word });
    return (await new ThrottledAuth(door.throttle, slow).authenticate(request)).kind;
  });
  expect(await Promise.all(verdicts)).toEqual(["deny", "deny", "deny", "held", "held"]);
});

test("names and addresses that run together are different ones", () => {
  const door = new Door();
  for (let n = 0; n < 3; n++) door.try("1alice", "guess", "10.0.0.1");
  expect(door.try("1alice", "guess", "10.0.0.1")).toBe("held");
  expect(door.try("alice", "right", "10.0.0.11")).toBe("allow");
});

test("who shows nothing is never held and counts nothing", () => {
  const door = new Door();
  for (let n = 0; n < 20; n++) expect(door.try(undefined, undefined)).toBe("deny");
  expect(door.try("alice", "right")).toBe("allow");
  for (let n = 0; n < 20; n++) door.try("bob", "guess");
  expect(door.try(undefined, undefined)).toBe("deny");
});

test("without limits nothing is held", () => {
  const door = new Door({ failedPerNameMax: Infinity, failedPerAddressMax: Infinity });
  for (let n = 0; n < 200; n++) expect(door.try("alice", "guess")).toBe("deny");
});

test("exchanges count by address; one of a client that is in goes on", async () => {
  const door = new Door();
  const request = {
    ...{ clientId: "c", userName: undefined, password: undefined, certificate: undefined },
    ...{ remote: "10.0.0.1:50000", listener: "tcp" },
  };
  const guess = async (auth: AuthPort): Promise<string> =>
    (await auth.begin("SCRAM-SHA-256", request)?.step(undefined))?.kind ?? "";
  const done: AuthPort = {
    authenticate: () => ({ kind: "ignore" }),
    begin: () => ({
      step: () => ({ kind: "done", data: undefined, identity: { user: "bob", method: "x" } }),
    }),
    isCurrent: () => true,
  };
  const isIn = new ThrottledAuth(door.throttle, done);
  expect(await guess(isIn)).toBe("done");
  for (let n = 0; n < 6; n++)
    expect(await guess(new ThrottledAuth(door.throttle, door))).toBe("failed");
  expect(await guess(new ThrottledAuth(door.throttle, door))).toBe("held");
  expect(await guess(new ThrottledAuth(door.throttle, done))).toBe("held");
  expect(await guess(isIn)).toBe("done");
});

test("what is remembered is bounded, the one not seen longest goes", () => {
  const door = new Door({ rememberedMax: 10, failedPerAddressMax: Infinity });
  for (let n = 0; n < 3; n++) door.try("alice", "guess");
  expect(door.try("alice", "right")).toBe("held");
  for (let n = 0; n < 10; n++) door.try(`user-${n}`, "guess");
  expect(door.try("alice", "right")).toBe("allow");
});

test("a listener that lets everybody in forgives no guess at another", () => {
  const door = new Door();
  const open = new ThrottledAuth(door.throttle, new AuthChain([everybody]));
  const kinds = ["a", "b", "c", "d", "e"].map((password) => {
    open.authenticate(loginRequest({ userName: "alice", password }));
    return door.try("alice", password, "127.0.0.1");
  });
  expect(kinds).toEqual(["deny", "deny", "deny", "held", "held"]);
});
