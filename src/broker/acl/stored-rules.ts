// Rules in the store: one text in the grammar of the rule file, under one key of the `meta` database.
// As a whole it is written or not, and is never half of itself.
//
// Memory follows the row as it is applied, whichever node has written it, and nothing else.

import { followRows, type MapShard } from "../../store/index.ts";
import { brokerErrors } from "../errors.ts";
import { noRules, parseRuleFile, type RuleSet } from "./rule-file.ts";

const key = "rules";
/** A record of the log takes it whole. */
const textBytesMax = 1024 * 1024;

type RuleEvents = {
  readonly changed: () => void;
  readonly kept: (error: unknown) => void;
  readonly doubted: (fault: Error) => void;
};

export class StoredRules {
  readonly #meta: MapShard;
  #text = "";
  #set: RuleSet = noRules;

  constructor(meta: MapShard) {
    this.#meta = meta;
  }

  get text(): string {
    return this.#text;
  }

  get rules(): RuleSet {
    return this.#set;
  }

  /** Commit time of the rules in force, 0 for none; undefined while the row has others. */
  async revision(): Promise<number | undefined> {
    const row = await this.#meta.get(key);
    return (row?.value.toString("utf8") ?? "") === this.#text ? (row?.timeUs ?? 0) : undefined;
  }

  /**
   * From then on `changed` is told of other rules. What cannot be read later leaves them as they are,
   * and is told to `kept`. Lines that `replace` did not always refuse are read as they were then,
   * and the first is told to `doubted`: only a node that runs can be given other rules.
   * @throws BROKER_RULES_INVALID when they cannot be read now: nothing would be denied without them.
   */
  async load({ changed, kept, doubted }: RuleEvents): Promise<void> {
    const faults: unknown[] = [];
    let onFault = (error: unknown): void => void faults.push(error);
    const take = (text: string): void => {
      try {
        let doubt: Error | undefined;
        this.#set = parseRuleFile(text, (fault) => {
          doubt ??= fault;
        });
        this.#text = text;
        if (doubt !== undefined) doubted(doubt);
        changed();
      } catch (error) {
        onFault(error);
      }
    };
    await followRows(this.#meta, key, {
      put: (name, value) => name === key && take(value.toString("utf8")),
      gone: (name) => name === key && take(""),
      exchanged: (names) => names.has(key) || take(""),
    });
    if (faults.length > 0) throw faults[0];
    onFault = kept;
  }

  /**
   * Replaces all rules. Durable when it resolves.
   * @throws BROKER_RULES_INVALID with the line that is wrong; nothing has changed then.
   */
  async replace(text: string): Promise<void> {
    const value = Buffer.from(text);
    if (value.length > textBytesMax) {
      throw brokerErrors.rulesInvalid({ what: "rules", line: 0, reason: "larger than 1 MiB" });
    }
    parseRuleFile(text);
    await this.#meta.transact(async (tx) => {
      // Read, so that a commit of unknown fate that lands late undoes no later change.
      await tx.get(key);
      tx.put(key, value);
    });
  }
}
