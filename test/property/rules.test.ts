import * as fc from "fast-check";
import { expect, test } from "vitest";
import { RuleAccess } from "../../src/broker/acl/rule-access.ts";
import { parseRuleFile } from "../../src/broker/acl/rule-file.ts";
import { ClientRules, type Rule } from "../../src/broker/acl/rules.ts";
import { covers, parseTopicFilter, topicAsFilter } from "../../src/topic/index.ts";
import { amount } from "../support/amount.ts";
import { filter, topic } from "../support/topic-arbitraries.ts";

const rule: fc.Arbitrary<Rule> = fc.record({
  effect: fc.constantFrom("allow", "allow", "allow", "deny"),
  access: fc.constantFrom("read", "write", "both"),
  filter,
});

test("a client may what some rule allows and none denies, as if each were asked in turn", async () => {
  const lists = fc.array(fc.array(rule, { maxLength: 12 }), { maxLength: 3 });
  const property = fc.property(lists, fc.array(topic), (all, topics) => {
    const rules = new ClientRules({ c: "c", u: undefined }, all, []);
    for (const name of topics) {
      for (const action of ["publish", "receive", "subscribe"] as const) {
        const other = action === "publish" ? "read" : "write";
        const effects = all
          .flat()
          .filter((each) => each.access !== other && covers(each.filter, topicAsFilter(name)))
          .map(({ effect }) => effect);
        const isDenied = effects.includes("deny");
        expect(rules.isDenied(action, name)).toBe(isDenied);
        expect(rules.may(action, name)).toBe(!isDenied && effects.length > 0);
      }
    }
  });
  await fc.assert(property, { numRuns: amount(100, 500, 10_000) });
});

const levels = (...words: string[]) =>
  fc.array(fc.constantFrom(...words), { minLength: 1, maxLength: 3 });
const filterOf = (...words: string[]) =>
  fc.tuple(levels(...words), fc.constantFrom("", "/#")).map(([all, end]) => all.join("/") + end);
const name = fc.constantFrom("a", "b", "$a", "%u", "", "+", "a/b");
const pattern = fc.record({
  access: fc.constantFrom("read", "write", "readwrite", "deny"),
  text: filterOf("a", "$a", "+", "%c", "%u", "$%c", "%c%u", "%%c", "%ca"),
});
const asked = ["a", "b", "$a", "ab", "aa", "%a", "%u"];

/** By the text alone, as docs/operating/security.md tells it. */
function filledIn(text: string, isDenial: boolean, values: Record<string, string | undefined>) {
  const usables = isDenial ? [/^[^+#/]+$/, /^[^+#]+$/] : [/^[^+#/]+$/];
  return usables.flatMap((usable) => {
    const fill = (key: string) => (usable.test(values[key] ?? "") ? `${values[key]}` : "\0");
    const filled = text.replace(/%[cu]/g, fill);
    const opens = filled.includes("\0") || (filled.startsWith("$") && !text.startsWith("$"));
    const levels = text.split("/").map((level) => level.replace(/%[cu]/g, fill));
    const wide = levels.map((level) => (level.includes("\0") ? "+" : level)).join("/");
    if (opens && !isDenial) return [];
    if (!text.startsWith("$") || !wide.startsWith("+")) return [parseTopicFilter(wide)];
    // Every first level of `asked` that begins as `$%c` does.
    return [parseTopicFilter(wide.replace("+", () => "$a"))];
  });
}

test("patterns that all share say to a client what they would with its names written in", async () => {
  const question = fc.oneof(
    fc.tuple(
      fc.constantFrom("publish", "receive"),
      levels(...asked).map((all) => all.join("/")),
    ),
    fc.tuple(fc.constant("subscribe" as const), filterOf(...asked, "+")),
  );
  const client = fc.record({ clientId: name, user: fc.option(name, { nil: undefined }) });
  const questions = fc.array(fc.tuple(client, question), { minLength: 40, maxLength: 40 });
  const property = fc.property(fc.array(pattern), questions, (patterns, all) => {
    const rules = new RuleAccess({ hasLoginRights: false });
    const lines = patterns.map(({ access, text }) => `pattern ${access} ${text}`);
    rules.setRules("rule_file", parseRuleFile(lines.join("\n")));
    for (const [who, [action, topic]] of all) {
      const values = { "%c": who.clientId, "%u": who.user };
      const said = patterns
        .filter(({ access }) => access !== (action === "publish" ? "read" : "write"))
        .filter(({ access, text }) =>
          filledIn(text, access === "deny", values).some((one) =>
            covers(one, parseTopicFilter(topic)),
          ),
        );
      const may = said.length > 0 && said.every(({ access }) => access !== "deny");
      expect(rules.authorize(action, who, topic)).toBe(may);
    }
  });
  await fc.assert(property, { numRuns: amount(200, 500, 10_000) });
});
