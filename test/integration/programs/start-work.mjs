// Says how many functions of the package the first start in memory runs, and how often in all.

import { Session } from "node:inspector/promises";

const session = new Session();
session.connect();
await session.post("Profiler.enable");
await session.post("Profiler.startPreciseCoverage", { callCount: true, detailed: false });
const { createBroker } = await import("flagstone");
await session.post("Profiler.takePreciseCoverage"); // the import's

const broker = await createBroker({ memory: true, clock: "manual" });
const { result } = await session.post("Profiler.takePreciseCoverage");
await broker.close();
session.disconnect();
const counts = result
  .filter(({ url }) => url.startsWith("file:"))
  .flatMap(({ functions }) => functions.map(({ ranges }) => ranges[0].count))
  .filter((count) => count > 0);
const calls = counts.reduce((sum, count) => sum + count, 0);
console.log(JSON.stringify({ functions: counts.length, calls }));
