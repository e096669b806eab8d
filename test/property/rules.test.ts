import fc from "fast-check";
import { expect, test } from "vitest";
import { ClientRules, type Rule } from "../../src/broker/acl/rules.ts";
import { covers, topicAsFilter } from "../../src/topic/index.ts";
import { amount } from "../support/amount.ts";
import { filter, topic } from "../support/topic-arbitraries.ts";

const rule: fc.Arbitrary<Rule> = fc.record({
  effect: fc.constantFrom("allow", "allow", "allow", "deny"),
  access: fc.constantFrom("read", "write", "both"),
  filter,
});

test("a client may what some rule allows and none denies, as if each were asked in turn", () => {
  const lists = fc.array(fc.array(rule, { maxLength: 12 }), { maxLength: 3 });
  const property = fc.property(lists, fc.array(topic), (all, topics) => {
    const rules = new ClientRules(all);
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
  fc.assert(property, { numRuns: amount(100, 500, 10_000) });
});
