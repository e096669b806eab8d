// Runs with each test file. vitest 4 keeps every mock for as long as its worker lives, and through a
// spy the whole simulated node: hundreds of megabytes, which each full collection would mark again.
// vitest 5 holds them weakly, and needs Node 22.

import { afterAll, vi } from "vitest";

afterAll(() => {
  vi.restoreAllMocks();
  // Its set of mocks is private, and this call's walk through it is the only way there.
  const { forEach, clear } = Set.prototype;
  Set.prototype.forEach = clear;
  try {
    vi.clearAllMocks();
  } finally {
    Set.prototype.forEach = forEach;
  }
});
