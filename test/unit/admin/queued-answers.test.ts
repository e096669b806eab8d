// Streams that were asked for behind another on one connection, and never had their turn.

import { connect } from "node:net";
import { expect, onTestFinished, test, vi } from "vitest";
import { openAdmin } from "../../../src/admin/server.ts";
import { SeededRandom, SimDisk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { adminSettings, paperNode } from "../../support/admin-world.ts";

test("downloads that wait behind another answer end with their connection", async () => {
  const [clock, random] = [systemClock, new SeededRandom(1)];
  const disk = new SimDisk({ clock, random });
  const components = { disk, clock, random, logger: silentLogger, version: "1", helpOf: String };
  const server = await openAdmin(adminSettings, "data", paperNode().host, components);
  onTestFinished(() => server.close());
  const head = `host: 127.0.0.1\r\nauthorization: Bearer ${await server.createFirstKey()}\r\n`;
  const file = { read: async (chunk: Buffer) => chunk.length, close: vi.fn() };
  vi.spyOn(server.tasks, "exported").mockReturnValue({ path: "export", bytes: 2 ** 30 });
  const open = vi.spyOn(disk, "open").mockResolvedValue(file as never);
  onTestFinished(() => open.mockRestore());
  const socket = connect(server.port, "127.0.0.1");
  socket.write(`GET /api/v1/tasks/1/export HTTP/1.1\r\n${head}\r\n`.repeat(2));
  await expect.poll(() => open.mock.calls.length, { timeout: 4000 }).toBe(2);
  socket.destroy();
  await expect.poll(() => file.close.mock.calls.length, { timeout: 4000 }).toBe(2);
});
