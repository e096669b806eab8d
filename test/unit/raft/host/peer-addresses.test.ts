import { expect, test } from "vitest";
import { PeerAddresses } from "../../../../src/raft/host/peer-addresses.ts";

const [known, configured, said] = [{ path: "known" }, { path: "configured" }, { path: "said" }];

function tried(addresses: PeerAddresses, before = (): void => undefined): unknown[] {
  return Array.from({ length: 5 }, () => {
    const { current } = addresses;
    before();
    addresses.fail();
    return current;
  });
}

test("a peer that says a wrong address again and again starves no other", () => {
  const addresses = new PeerAddresses(known, configured);
  const say = (): void => {
    addresses.said = said;
  };
  expect(tried(addresses, say)).toEqual([configured, known, said, configured, known]);
});

test("what a peer has said once is tried once", () => {
  const addresses = new PeerAddresses(known, undefined);
  addresses.said = said;
  expect(tried(addresses)).toEqual([known, said, known, known, known]);
});
