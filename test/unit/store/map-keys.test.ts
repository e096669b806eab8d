import { expect, test } from "vitest";
import { decodeMapKey, encodeMapKey } from "../../../src/store/map/keys.ts";

test("a key comes back as it was, of any length and alphabet, and whatever is decoded next", () => {
  const lengths = [0, 1, 252, 253, 254, 255, 256, 5000];
  const keys = lengths.flatMap((length) =>
    ["/a", "/ä", "😀/"].map((end) => "/".repeat(length) + end),
  );
  expect(["", ...keys].map((key) => decodeMapKey(encodeMapKey(key)))).toEqual(["", ...keys]);
});
