import { expect, test } from "vitest";
import { defaultHostSettings } from "../../../src/raft/index.ts";
import { encodeBlock } from "../../../src/store/layout/block.ts";
import { OpenBlock } from "../../../src/store/layout/open-block.ts";

test("a block of the longest client ids fits a frame to a replica that copies it", () => {
  const block = new OpenBlock();
  const rest = { topic: "t", flags: 0, expiryUs: 0, expiryOffset: 0, frame: Buffer.from("v") };
  for (let timeUs = 1; block.fits(rest.frame.length); timeUs++) {
    block.append({ ...rest, timeUs, publisher: `${timeUs}`.padEnd(65_535, "p") }, []);
  }
  expect(encodeBlock(block).length).toBeLessThan(defaultHostSettings.frameBytesMax / 2);
});
