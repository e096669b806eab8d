// A broker's pauses as a bench sees them: how pause-probe.mjs is loaded, and what it has told.

export const probeArgs = ["--import", new URL("pause-probe.mjs", import.meta.url).href];

/** Of this output of the broker. Below 10 ms the probe tells nothing. */
export function pausesIn(output) {
  const told = [...output.matchAll(/^pause (\d+) (\d+)$/gm)];
  const most = (field) => Math.max(0, ...told.map((match) => Number(match[field])));
  const pausesOver50Ms = told.filter(([, ms]) => Number(ms) > 50).length;
  return { pausesOver50Ms, pauseMsMax: most(1), pauseCpuMsMax: most(2) };
}
