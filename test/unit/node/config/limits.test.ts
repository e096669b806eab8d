// R119 of docs/reported-faults.md for every number of the key table: set as an operator sets it, and read
// as one reads it.

import { expect, test } from "vitest";
import { silentLogger } from "../../../../src/base/index.ts";
import { readConfig } from "../../../../src/node/config/config.ts";
import { keyTable } from "../../../../src/node/config/keys.ts";
import { RunningConfiguration } from "../../../../src/node/config/reload.ts";
import { type Field, parseValue } from "../../../../src/node/config/schema.ts";
import { fieldsOf } from "../../../../src/node/config/walk.ts";
import { adminWorld } from "../../../support/admin-world.ts";

const world = await adminWorld();

/** The value that `GET /config` tells of a node that was started so, or why none starts. */
async function told(key: string, set: readonly string[]): Promise<string> {
  try {
    const read = () => readConfig({ set });
    const reloading = { read, apply: () => undefined, logger: silentLogger, nowMs: () => 0 };
    const running = new RunningConfiguration(read(), reloading);
    world.node.host.configuration = () => running.values();
  } catch (error) {
    return `refused: ${(error as Error).message}`;
  }
  const { items } = (await world.ask("/api/v1/config")).json;
  return items.find(({ path }: { path: string }) => path === key)?.value;
}

const ones: Partial<Record<Field["kind"], string>> = { duration: "1ms", size: "1B" };
const limits = [...fieldsOf(keyTable)].filter(
  ({ field }) => field.range !== undefined && field.kind !== "list",
);

test.each(limits)(
  "R119: $path at 0, 1, its default and its maximum is read over the API, or refused with its range",
  async ({ path, field }) => {
    const key = path.replace("<database>", "own").replace(/<(group|device|listener)>/, "own");
    const [min = "", max = ""] = (field.range ?? "").split(" to ");
    const one = ones[field.kind] ?? "1";
    const numberOf = (text: string) => (parseValue(field, text) as { value?: number }).value;
    const isTaken: Record<string, boolean> = {
      [max]: true,
      0: field.zero !== undefined || numberOf(min) === 0,
      [one]: (numberOf(min) as number) <= 1,
    };
    for (const [text, taken] of Object.entries(isTaken)) {
      const value = await told(key, [...beside(key, text), `${key}=${text}`]);
      if (taken) expect([text, numberOf(value) ?? value]).toEqual([text, numberOf(text)]);
      else expect(value).toMatch(new RegExp(`^refused: .*${field.range}`, "s"));
    }
    if (typeof field.fallback !== "string") return;
    if (field.isOptional)
      return expect(await told(key, beside(key, field.fallback))).toBeUndefined();
    expect(numberOf(await told(key, beside(key, field.fallback)))).toBe(numberOf(field.fallback));
  },
);

/** What has to be set as well for the key to be there, and to be of use. */
function beside(key: string, text: string): string[] {
  const member = ["cluster.name=plant", "cluster.node=n1"];
  if (key === "cluster.expect" && text !== "0") {
    const seeds = Array.from({ length: Number(text) }, (_, n) => `n${n + 1}=10.0.0.${n + 1}:7400`);
    return [...member, `cluster.seeds=[${seeds}]`];
  }
  if (key.startsWith("cluster.") || key.startsWith("log.keep")) return member;
  if (key.startsWith("databases.")) return [...member, "databases.own.group=default"];
  if (key.startsWith("devices.")) return ["devices.own.clientIds=[a]"];
  if (key.startsWith("groups.")) return ["groups.own.onFull=refuse"];
  if (key.startsWith("listeners.")) return ["listeners.own.port=1883"];
  return [];
}
