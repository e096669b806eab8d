import { describe, expect, test } from "vitest";
import { SeededRandom, SimClock } from "../../../../src/base/index.ts";
import {
  LoginThrottle,
  ThrottledAuth,
  throttleSettingsDefault,
} from "../../../../src/broker/auth/throttle.ts";
import {
  AuthChain,
  type AuthMethod,
  type AuthPort,
  type ExchangeStep,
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

  /** The name, then the word. */
  begin() {
    let user: string | undefined;
    const step = (data: Buffer = Buffer.alloc(0)): ExchangeStep => {
      if (user === undefined) {
        user = data.toString();
        return { kind: "continue", data, user };
      }
      if (data.toString() !== this.word) return { kind: "failed", why: "wrong" };
      return { kind: "done", data, identity: { user, method: "door" } };
    };
    return { step };
  }

  exchange(user: string, word: string, auth = new ThrottledAuth(this.throttle, this)): string {
    const request = loginRequest({ clientId: this.clientId, remote: "10.0.0.1:50000" });
    const exchange = auth.begin("SCRAM-SHA-256", request)!;
    exchange.step(Buffer.from(user));
    return (exchange.step(Buffer.from(word)) as ExchangeStep).kind;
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
    for (let n = 0; n < 4; n++) door.try("alice", `guess ${n}`, "10.0.0.2");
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

test("a wrong word that is repeated is held by itself", () => {
  const door = new Door();
  const kinds = Array.from({ length: 20 }, () => door.try("alice", "out of date"));
  expect(kinds).toEqual([...Array(3).fill("deny"), ...Array(17).fill("held")]);
  expect(door.try("alice", "right")).toBe("allow");
});

test("a token without a name that is repeated does not lock out its address", () => {
  const door = new Door();
  for (let n = 0; n < 20; n++) door.try(undefined, "expired");
  expect([door.asked, door.try("alice", "right")]).toEqual([3, "allow"]);
});

test("what one listener finds right passes no lockout at another", () => {
  const door = new Door();
  const guests: AuthMethod = {
    name: "guests",
    authenticate: () => ({ kind: "allow", identity: { user: "guest", method: "guests" } }),
  };
  const open = new ThrottledAuth(door.throttle, new AuthChain([guests]));
  const request = loginRequest({ userName: "alice", password: "right", remote: "10.0.0.1:1" });
  open.authenticate({ ...request, listener: "open" });
  door.as("other").guess(3);
  expect(door.as(request.clientId).try("alice", "right")).toBe("held");
});

test.each([undefined, ""])("tokens under the name %j count by address only", (name) => {
  const door = new Door();
  const kinds = Array.from({ length: 7 }, (_, n) => door.try(name, `token ${n}`));
  expect(kinds).toEqual([...Array(6).fill("deny"), "held"]);
});

describe("where a method takes its time", () => {
  /** It answers when it is told to, the oldest first. */
  function slowDoor(changed: Partial<typeof settings> = {}) {
    const door = new Door(changed);
    const asked: Array<Question> = [];
    const slow: AuthPort = {
      authenticate: (request) =>
        new Promise((resolve, reject) => asked.push({ request, resolve, reject })),
      begin: () => undefined,
      isCurrent: () => true,
    };
    const login = (userName: string, password: string, clientId = "c") => {
      const auth = new ThrottledAuth(door.throttle, slow);
      const verdict = auth.authenticate(loginRequest({ userName, password, clientId }));
      const kind = Promise.resolve(verdict).then(
        (found) => found.kind,
        () => "threw",
      );
      return { auth, kind };
    };
    const answer = async (say = (one: Question) => one.resolve(door.authenticate(one.request))) => {
      for (let one = asked.shift(); one !== undefined; one = asked.shift()) {
        say(one);
        await door.clock.advance(0);
      }
    };
    return { door, asked, login, answer };
  }

  type Question = {
    readonly request: LoginRequest;
    readonly resolve: (verdict: Verdict) => void;
    readonly reject: (error: Error) => void;
  };

  const kindsOf = (logins: Array<{ kind: Promise<string> }>) =>
    Promise.all(logins.map(({ kind }) => kind));
  const allow = ({ resolve }: Question) =>
    resolve({ kind: "allow", identity: { user: "anybody", method: "door" } });

  test("it sees no more guesses of a burst than it would in turn", async () => {
    const { asked, login, answer } = slowDoor();
    const logins = ["a", "b", "c", "d", "right"].map((word) => login("alice", word));
    expect(asked).toHaveLength(3);
    await answer();
    expect(await kindsOf(logins)).toEqual(["deny", "deny", "deny", "held", "held"]);
  });

  test("nor more names of one address, though their connections have ended", async () => {
    const { asked, login, answer } = slowDoor();
    const logins = Array.from({ length: 10 }, (_, n) => {
      const one = login(`user-${n}`, "guess");
      one.auth.close();
      return one;
    });
    expect(asked).toHaveLength(6);
    expect(await kindsOf(logins.slice(6))).toEqual(Array(4).fill("held"));
    await answer();
  });

  test("one whose connection has ended while it waited keeps no place", async () => {
    const { asked, login, answer } = slowDoor();
    const burst = (words: string) => [...words].map((word) => login("alice", word, word));
    for (const { auth } of burst("abcdef")) auth.close();
    await answer(allow);
    burst("ghijkl");
    expect(asked).toHaveLength(settings.failedPerNameMax);
  });

  test("an honest crowd waits, and all of it gets in", async () => {
    const { asked, login, answer } = slowDoor();
    const logins = Array.from({ length: 60 }, (_, n) =>
      login(`user-${n % 4}`, `token ${n}`, `c${n}`),
    );
    expect(asked).toHaveLength(6);
    await answer(allow);
    expect(await kindsOf(logins)).toEqual(Array(60).fill("allow"));
  });

  test("one that has waited for its address may have to wait for its name", async () => {
    const { asked, login, answer } = slowDoor();
    const others = ["a", "b", "c", "d", "e", "f"].map((name) => login(name, "token"));
    const logins = ["a", "b", "c", "d", "e"].map((word) => login("alice", word, word));
    await answer(allow);
    expect([asked.length, await kindsOf([...others, ...logins])]).toEqual([
      0,
      Array(11).fill("allow"),
    ]);
  });

  test("an exchange waits behind the passwords of its name", async () => {
    const { door, login, answer } = slowDoor();
    for (const word of "abc") login("alice", word);
    const exchange = new ThrottledAuth(door.throttle, door).begin("", loginRequest({}))!;
    exchange.step(Buffer.from("alice"));
    const last = exchange.step(Buffer.from("right"));
    await answer();
    expect(await last).toMatchObject({ kind: "held" });
  });

  test("exchanges that wait with the id of one that gets in have one guess more", async () => {
    const { door, asked, login, answer } = slowDoor({ failedPerAddressMax: Infinity });
    for (let n = 0; n < 3; n++) login("alice", "wrong", "other");
    const lasts = ["right", ...Array(20).fill("guess")].map((word) => {
      const exchange = new ThrottledAuth(door.throttle, door).begin("", loginRequest({}))!;
      exchange.step(Buffer.from("alice"));
      return exchange.step(Buffer.from(word));
    });
    for (const { resolve } of asked.splice(0, 2)) resolve({ kind: "unavailable", why: "" });
    await door.clock.advance(0);
    await answer();
    const kinds = (await Promise.all(lasts)).map(({ kind }) => kind);
    expect(kinds[0]).toBe("done");
    expect(kinds.filter((kind) => kind === "failed").length).toBeLessThanOrEqual(3);
  });

  test("a fleet that shares its password waits only for the first answer", async () => {
    const { asked, login, answer } = slowDoor();
    const logins = Array.from({ length: 20 }, (_, n) => login("alice", "right", `c${n}`));
    allow(asked.shift()!);
    await logins[0]!.kind;
    await new SimClock().advance(0);
    expect(asked).toHaveLength(19);
    await answer();
  });

  test.each([
    ["is too busy for", ({ resolve }: Question) => resolve({ kind: "unavailable", why: "" })],
    ["fails at", ({ reject }: Question) => reject(new Error("broken"))],
  ])("different words that it %s count, and the same one does once", async (_, say) => {
    const { asked, login, answer } = slowDoor();
    for (const word of [...Array(10).fill("right"), "a"]) {
      login("alice", word);
      expect(asked).toHaveLength(1);
      await answer(say);
    }
    login("alice", "right");
    await answer();
    for (const word of ["b", "c"]) {
      login("alice", word);
      expect(asked).toHaveLength(1);
      await answer(say);
    }
    expect(await login("alice", "d").kind).toBe("held");
  });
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

describe("exchanges", () => {
  test("count by the name that they give, together with passwords", () => {
    const door = new Door();
    door.guess(1);
    const kinds = ["a", "a", "right"].map((word) => door.exchange("alice", word));
    expect(kinds).toEqual(["failed", "failed", "held"]);
    expect(door.exchange("bob", "right")).toBe("done");
  });

  test("count by address, also behind a login with an empty name and password", () => {
    const door = new Door();
    door.throttle.succeeded(
      door.throttle.attemptOf(loginRequest({ remote: "10.0.0.1:1" }), "", Buffer.alloc(0)),
    );
    const kinds = Array.from({ length: 7 }, (_, n) => door.exchange(`user-${n}`, "guess"));
    expect(kinds).toEqual([...Array(6).fill("failed"), "held"]);
  });

  test("of a client that was let in pass a lockout, under that name, until one fails", () => {
    const door = new Door();
    expect(door.as("device").exchange("bob", "right")).toBe("done");
    for (let n = 0; n < 6; n++) door.as("guesser").try(`user-${n}`, "guess");
    expect(door.exchange("bob", "right")).toBe("held");
    expect(door.as("device").exchange("alice", "right")).toBe("held");
    const kinds = ["right", "guess", "right"].map((word) => door.exchange("bob", word));
    expect(kinds).toEqual(["done", "failed", "held"]);
  });

  test("do not make the password of their name forgotten", () => {
    const door = new Door();
    door.try("alice", "right");
    door.exchange("alice", "right");
    door.guess(3);
    expect(door.as("new").try("alice", "right")).toBe("allow");
  });

  test("of a client that is in count at another name, also when they are right", () => {
    const door = new Door();
    const isIn = new ThrottledAuth(door.throttle, door);
    for (let n = 0; n < 5; n++) expect(door.exchange("bob", "right", isIn)).toBe("done");
    for (const word of ["a", "right", "b"]) door.exchange("alice", word, isIn);
    expect([door.try("alice", "c"), door.try("bob", "c")]).toEqual(["held", "deny"]);
  });

  test("of a client that is in go on, and leave no trace of a right guess", () => {
    const door = new Door();
    const isIn = new ThrottledAuth(door.throttle, door);
    expect(door.exchange("bob", "right", isIn)).toBe("done");
    for (let n = 0; n < 6; n++) door.try(`user-${n}`, "guess");
    expect(door.exchange("alice", "right", isIn)).toBe("done");
    expect(door.exchange("alice", "guess")).toBe("held");
  });
});

test("what is remembered is bounded, the one not seen longest goes", () => {
  const door = new Door({ rememberedMax: 10, failedPerAddressMax: Infinity });
  door.guess(3);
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
