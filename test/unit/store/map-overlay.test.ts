import * as fc from "fast-check";
import { expect, test, vi } from "vitest";
import { Overlay } from "../../../src/store/map/overlay.ts";

const value = Buffer.from([1]);

test("a prefix is found exactly while a row has it, whenever it is first asked for", async () => {
  const text = fc.string({ unit: fc.constantFrom("a", "b", "/"), maxLength: 5 });
  const step = fc.record({ what: fc.constantFrom("put", "delete", "ask"), key: text });
  const play = fc.property(fc.array(step, { size: "large" }), (steps) => {
    const overlay = new Overlay();
    const keys = new Set<string>();
    for (const { what, key } of steps) {
      if (what === "ask") {
        expect(overlay.hasPrefix(key)).toBe([...keys].some((one) => one.startsWith(key)));
        continue;
      }
      overlay.set({ key, timeUs: 1, value: what === "put" ? value : undefined, isNew: true });
      if (what === "put") keys.add(key);
      else keys.delete(key);
    }
  });
  await fc.assert(play);
});

test("sessions that are listed one after the other do not go through each other's rows", () => {
  const overlay = new Overlay();
  const walks = vi.spyOn(overlay.rows, "keys");
  for (let n = 0; n < 100; n++) {
    expect(overlay.hasPrefix(`session/${n}/`)).toBe(false);
    overlay.set({ key: `session/${n}/claim`, timeUs: 1, value, isNew: false });
  }
  expect(walks).toHaveBeenCalledTimes(1);
});

test("nor do those that have rows of their own", () => {
  const overlay = new Overlay();
  const walks = vi.spyOn(overlay.rows, "keys");
  for (let n = 0; n < 100; n++) {
    overlay.set({ key: `group/${n}/ids`, timeUs: 1, value, isNew: false });
    expect(overlay.hasPrefix(`group/${n}/out/`)).toBe(false);
    expect(overlay.hasPrefix(`group/${n}/`)).toBe(true);
  }
  expect(walks).toHaveBeenCalledTimes(1);
});
