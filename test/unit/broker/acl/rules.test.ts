import { describe, expect, test, vi } from "vitest";
import { RuleAccess } from "../../../../src/broker/acl/rule-access.ts";
import { parseRuleFile } from "../../../../src/broker/acl/rule-file.ts";
import { ClientRules, type Rule } from "../../../../src/broker/acl/rules.ts";
import type { AccessAction, Client } from "../../../../src/broker/index.ts";
import { FilterTrie, parseTopicFilter } from "../../../../src/topic/index.ts";

const text = `# what strangers may see
topic read news/#
topic deny news/secret/#

user alice
topic readwrite home/alice/#
topic read one/+
topic write home/doorbell
topic  home/shared/%c
topic deny home/alice/safe

client meter-7
topic write meters/7

everyone
topic read $SYS/broker/version

pattern write devices/%c/up
pattern read devices/%c/down/#
pattern readwrite users/%u/#
pattern deny devices/%c/down/secret
`;

const nobody: Client = { clientId: "x", user: undefined };
const alice: Client = { clientId: "phone", user: "alice" };
const noValues = { c: undefined, u: undefined };

function accessOf(rules = text, hasLoginRights = false): RuleAccess {
  const access = new RuleAccess({ hasLoginRights });
  access.setRules("rule_file", parseRuleFile(rules));
  return access;
}

describe("rules", () => {
  test.each<[Client, AccessAction, string, boolean]>([
    [nobody, "subscribe", "news/#", true],
    [nobody, "subscribe", "news/sport/+", true],
    [nobody, "subscribe", "news/+", true],
    [nobody, "subscribe", "#", false],
    [nobody, "subscribe", "+/sport", false],
    [nobody, "subscribe", "news/secret/x", false],
    [nobody, "receive", "news/sport", true],
    [nobody, "receive", "news/secret", false],
    [nobody, "receive", "news/secret/x", false],
    [nobody, "publish", "news/sport", false],
    [nobody, "receive", "$SYS/broker/version", true],
    [nobody, "receive", "home/alice/x", false],
    [alice, "subscribe", "news/#", false],
    [alice, "subscribe", "one/+", true],
    [alice, "subscribe", "one/x", true],
    [alice, "subscribe", "one/#", false],
    [alice, "subscribe", "one/+/+", false],
    [alice, "publish", "home/alice/light", true],
    [alice, "publish", "home/alice/safe", false],
    [alice, "subscribe", "home/alice/#", true],
    [alice, "receive", "home/alice/safe", false],
    [alice, "publish", "home/doorbell", true],
    [alice, "receive", "home/doorbell", false],
    [alice, "publish", "home/shared/%c", true],
    [alice, "publish", "home/shared/phone", false],
    [alice, "publish", "devices/phone/up", true],
    [alice, "publish", "devices/other/up", false],
    [alice, "subscribe", "devices/phone/down/#", true],
    [alice, "subscribe", "devices/+/down/#", false],
    [alice, "receive", "devices/phone/down/secret", false],
    [alice, "publish", "users/alice/x", true],
    [nobody, "publish", "users/x", false],
    [{ clientId: "meter-7", user: "bob" }, "publish", "meters/7", true],
    [{ clientId: "meter-8", user: "bob" }, "publish", "meters/7", false],
  ])("%j may %s %s: %s", (client, action, topic, expected) => {
    const access = accessOf();
    // Twice: the second answer comes from memory.
    expect(access.authorize(action, client, topic)).toBe(expected);
    expect(access.authorize(action, client, topic)).toBe(expected);
  });

  test.each(["+", "#", "a/b", "+/x", "a+", "\u0000", "dev/#"])(
    "an id or user %j stands for nothing in a rule, and is denied what others are",
    (odd) => {
      const access = accessOf(
        "pattern readwrite devices/%c/#\npattern readwrite users/%u/#\n" +
          "everyone\ntopic readwrite open/#\npattern deny open/%c\npattern deny open/dev-%c/x\n",
      );
      const client: Client = { clientId: odd, user: odd };
      for (const topic of ["devices/other/x", "devices/x", "users/other/x", `devices/${odd}/x`]) {
        expect(access.authorize("publish", client, topic)).toBe(false);
        expect(access.authorize("receive", client, topic)).toBe(false);
      }
      expect(access.authorize("subscribe", client, "devices/+/#")).toBe(false);
      expect(access.authorize("subscribe", client, "devices/#")).toBe(false);
      expect(access.authorize("publish", client, "open/anything")).toBe(false);
      expect(access.authorize("publish", client, "open/dev-1/x")).toBe(false);
      expect(access.authorize("publish", client, "open/a/b/c")).toBe(true);
    },
  );

  test("a name with a slash is denied its own topics, by a pattern and by its login", () => {
    const access = accessOf("everyone\ntopic #\npattern deny dev/%u/cfg\n", true);
    const grants = [{ effect: "deny", access: "both", filter: "key/%c" }] as const;
    const client: Client = { clientId: "a/b", user: "site/ann", grants };
    for (const action of ["publish", "subscribe", "receive"] as const) {
      const topics = ["dev/site/ann/cfg", "key/a/b", "dev/site/bob/cfg"];
      const answers = topics.map((topic) => access.authorize(action, client, topic));
      expect(answers).toEqual([false, false, true]);
    }
  });

  test("so is a name whose slashes make the denial deeper than filters are by default", () => {
    const access = accessOf("everyone\ntopic #\npattern deny dev/%c/cfg/#\n", true);
    const grants = [{ effect: "deny", access: "both", filter: "key/%c/own/#" }] as const;
    // Its topics have 128 levels.
    const clientId = `${"a/".repeat(125)}a`;
    const topics = [`dev/${clientId}/cfg`, `key/${clientId}/own`, `dev/${clientId}/up`];
    const client: Client = { clientId, user: "ann", grants };
    for (const action of ["publish", "subscribe", "receive"] as const) {
      const answers = topics.map((topic) => access.authorize(action, client, topic));
      expect(answers).toEqual([false, false, true]);
    }
  });

  test.each([
    ["a pattern", "pattern deny $x-%u/cfg\n", []],
    ["a login", "", [{ effect: "deny", access: "both", filter: "$x-%u/cfg" }]],
  ] as const)(
    "without a user, a first level of $ that %s denies stays one of $",
    (_, rule, grants) => {
      const access = accessOf(`everyone\ntopic #\ntopic $x-ann/#\ntopic $y/#\n${rule}`, true);
      const topics = ["$x-ann/cfg", "$x-ann/up", "$y/cfg", "plain/cfg"];
      for (const action of ["publish", "subscribe", "receive"] as const) {
        const answersTo = (user?: string) =>
          topics.map((topic) => access.authorize(action, { clientId: "c", user, grants }, topic));
        expect(answersTo(undefined)).toEqual([false, true, true, true]);
        expect(answersTo("bob")).toEqual([true, true, true, true]);
      }
    },
  );

  test("an id or user that begins with $ is given no topic that begins so", () => {
    const access = accessOf("pattern readwrite %c/#\npattern read %u/#\npattern read a/%c\n");
    const client: Client = { clientId: "$sparkplug", user: "$SYS" };
    expect(access.authorize("subscribe", client, "$SYS/#")).toBe(false);
    expect(access.authorize("publish", client, "$sparkplug/x")).toBe(false);
    expect(access.authorize("receive", client, "a/$sparkplug")).toBe(true);
    const denying = accessOf("everyone\ntopic read $SYS/#\npattern deny %u/no\n");
    expect(denying.authorize("receive", client, "$SYS/no")).toBe(false);
  });

  test("names that are regular expressions, or properties of objects, mean nothing", () => {
    const access = accessOf("user alice\ntopic readwrite #\n");
    for (const user of [".*", "alic.", "alice ", "ALICE", "__proto__", "constructor", ""]) {
      expect(access.authorize("publish", { clientId: "c", user }, "t")).toBe(false);
    }
  });

  test("what no rule allows is denied, an empty file denies everything", () => {
    expect(accessOf("").authorize("publish", alice, "t")).toBe(false);
    expect(accessOf("topic #\n").authorize("subscribe", nobody, "$SYS/#")).toBe(false);
  });

  test("new rules hold for the next question", () => {
    const access = accessOf("user alice\ntopic #\n");
    expect(access.authorize("receive", alice, "t")).toBe(true);
    access.setRules("rule_file", parseRuleFile(""));
    expect(access.authorize("receive", alice, "t")).toBe(false);
  });

  test.each([
    ["pattern deny d/%c", false],
    ["pattern write d/%c", false],
    ["pattern read e/%c", false],
    ["pattern read d/%c\npattern deny d/%c", false],
    ["pattern read d/%c\neveryone\ntopic deny d/#", false],
    ["", false],
    ["pattern read d/%c\ntopic read other", true],
  ])("so does a change of patterns to %j", (rules, may) => {
    const access = accessOf("pattern read d/%c\n");
    expect(access.authorize("receive", alice, "d/phone")).toBe(true);
    access.setRules("rule_file", parseRuleFile(`${rules}\n`));
    expect(access.authorize("receive", alice, "d/phone")).toBe(may);
  });

  test("a client gets no trie for patterns", () => {
    const access = accessOf("pattern d/%c/7");
    using adds = vi.spyOn(FilterTrie.prototype, "add");
    expect(access.authorize("receive", alice, "d/phone/7")).toBe(true);
    expect(adds).not.toHaveBeenCalled();
  });

  test.each([
    ["plain", "d"],
    ["reserved", "$d"],
    ["long", "d".repeat(300)],
  ])("a %s topic is held only to the patterns that could match it", (_, root) => {
    const lines = Array.from({ length: 50 }, (_, n) => `pattern ${root}/%c/${n}`);
    const { patterns } = parseRuleFile(lines.join("\n"));
    const readId = vi.fn(() => "phone");
    const values = Object.defineProperty({ c: "", u: "" }, "c", { get: readId });
    expect(patterns.saidOfTopic(values, `${root}/phone/7`)).not.toBe(0);
    // Once for each of its levels at most.
    expect(readId.mock.calls.length).toBeLessThanOrEqual(3);
  });

  test("rights of a login count beside the rules; a denial in either beats both", () => {
    const access = accessOf("everyone\ntopic read a/#\ntopic deny a/x\n", true);
    const client: Client = {
      ...alice,
      grants: [
        { effect: "allow", access: "read", filter: "a/x" },
        { effect: "allow", access: "write", filter: "b/%c" },
        { effect: "deny", access: "both", filter: "a/y" },
      ],
    };
    expect(access.authorize("receive", client, "a/z")).toBe(true);
    expect(access.authorize("receive", client, "a/x")).toBe(false);
    expect(access.authorize("receive", client, "a/y")).toBe(false);
    expect(access.authorize("publish", client, "b/phone")).toBe(true);
    // A will when the client is gone: what denies still counts.
    expect(access.authorizeWill(alice, "b/phone")).toBe(true);
    expect(access.authorizeWill(alice, "a/x")).toBe(false);
    expect(accessOf("").authorizeWill(alice, "b/phone")).toBe(false);
  });

  test("a long list is indexed part by part, once for all its clients, and holds meanwhile", () => {
    const list = Array.from({ length: 1200 }, (_, n) => allowing(`t/${n}/+`));
    const moves = vi.spyOn(FilterTrie.prototype, "add");
    const counts = [0, 1, 2, 3].map(() => {
      expect(new ClientRules(noValues, [list], []).may("publish", "t/1199/x")).toBe(true);
      return moves.mock.calls.length;
    });
    moves.mockRestore();
    expect(counts).toEqual([500, 1000, 1200, 1200]);
  });

  test("a rule of very many levels takes no room in a trie, and holds", () => {
    const deep = "level/".repeat(100);
    const rules = new ClientRules(noValues, [[allowing(`${deep}+`)]], []);
    const moves = vi.spyOn(FilterTrie.prototype, "add");
    const answers = [`${deep}x`, `${deep}x/y`].map((topic) => rules.may("publish", topic));
    expect([answers, moves.mock.calls]).toEqual([[true, false], []]);
    moves.mockRestore();
  });
});

describe("a rule file is refused whole for", () => {
  test.each([
    ["topic read a#", "line 1"],
    ["topic", "line 1"],
    ["topic read", "line 1"],
    ["topic read a\nusr alice", "line 2"],
    ["user", "line 1"],
    ["everyone else", "line 1"],
    ["allow all", "line 1"],
    ["topic read $share/g/a", "line 1"],
    ["pattern read a/%c#", "line 1"],
    ["topic read a\ntopic read b/#/c", "line 2"],
    ["\u0000\u0000\u0000", "line 1"],
  ])("%j", (broken, where) => {
    expect(() => parseRuleFile(broken)).toThrow(where);
  });
});

test("a misspelt denial is refused, and not taken for the right to a topic with a space", () => {
  for (const line of ["topic Deny safe/#", "topic denny\tsafe/#", "pattern none safe/%u"]) {
    expect(() => parseRuleFile(`topic #\n${line}\n`), line).toThrow("line 2: expected read, write");
  }
  const access = accessOf("everyone\ntopic #\ntopic deny living room/#\n");
  const client = { clientId: "c", user: undefined };
  expect(access.authorize("publish", client, "living room/light")).toBe(false);
});

test("a rule that was not written in UTF-8 is refused, since it would deny nothing; a comment is not", () => {
  const read = (text: string) => parseRuleFile(Buffer.from(text, "latin1").toString("utf8"));
  expect(() => read("topic #\ntopic deny küche/#\n")).toThrow("line 2: it is not UTF-8");
  expect(() => read("user jörg\ntopic deny a\n")).toThrow("line 1: it is not UTF-8");
  expect(read("# küche\ntopic a\n").anonymous).toHaveLength(1);
});

function allowing(filter: string): Rule {
  return { effect: "allow", access: "both", filter: parseTopicFilter(filter) };
}
