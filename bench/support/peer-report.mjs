// Tables and plots of `bench:peers`: a row for each scenario, with the ratio that was asked for.

import { faultsOf } from "./load.mjs";
import { peerScenarios } from "./peer-scenarios.mjs";
import { barPlot } from "./plot.mjs";

const thousand = 1000;

function rateText(rate) {
  if (rate >= thousand * thousand) return `${(rate / (thousand * thousand)).toFixed(2)} M`;
  if (rate >= 100 * thousand) return `${Math.round(rate / thousand)} k`;
  if (rate >= thousand) return `${(rate / thousand).toFixed(1)} k`;
  return String(Math.round(rate));
}

function find(lines, scenario, broker, place) {
  return lines.find(
    (line) => line.scenario === scenario && line.broker === broker && line.place === place,
  );
}

/** Such as `lost 3, dup 1`; empty where a line has none. */
function faultsText(line) {
  return Object.entries(faultsOf([line]))
    .map(([fault, count]) => `${fault} ${count}`)
    .join(", ");
}

/**
 * What was asked and what came of it: `{ text, isMet }`; undefined where nothing was asked. A line with
 * faults meets nothing. Where there is no sound line of the peer, `isMet` is undefined and `text` says so.
 */
function verdict(lines, scenario, place) {
  if (lines.some(({ isSmoke }) => isSmoke)) return undefined;
  const ours = find(lines, scenario.name, "flagstone", place);
  if (ours === undefined || (scenario.atMost ?? scenario.atLeast) === undefined) return undefined;
  if (faultsText(ours) !== "") return { text: "no faults", isMet: false };
  if (scenario.atMost !== undefined) {
    const parts = scenario.atMost.map(({ figure, us }) => ({
      text: `${figure} ${inMs(ours.latencyUs?.[figure])} (<= ${inMs(us)})`,
      isMet: ours.latencyUs?.[figure] <= us,
    }));
    return {
      text: parts.map((part) => part.text).join(", "),
      isMet: parts.every((part) => part.isMet),
    };
  }
  const { ratio, peer, of = scenario.name } = scenario.atLeast;
  const theirs = find(lines, of, peer, place);
  const asked = `>= ${ratio} x ${of} of ${peer}`;
  if (theirs === undefined) return { text: `${asked}, which did not run` };
  if (faultsText(theirs) !== "") return { text: `${asked}, which had faults` };
  // Rounded down, or a narrow miss would read as the target.
  const got = Math.floor((100 * ours.rate) / theirs.rate) / 100;
  return { text: `${got.toFixed(2)} x ${peer} (>= ${ratio})`, isMet: got >= ratio };
}

function inMs(us) {
  return us === undefined ? "-" : `${(us / thousand).toFixed(2)} ms`;
}

function costText(line) {
  if (line === undefined) return "-";
  const bytes = line.writtenBytes === undefined ? "" : `, ${line.writtenBytes} B`;
  return `${line.cpuUs} us${bytes}`;
}

function syncsText(line) {
  if (line?.acksPerSync === undefined) return line?.syncs ?? "-";
  return `${line.syncs}, ${line.acksPerSync} acks each`;
}

function coreText(line) {
  return line?.opsPerNs === undefined ? "-" : `${line.opsPerNs} ops/ns, ${line.loadNs} ns`;
}

function rateCell(line) {
  if (line === undefined) return "-";
  const faults = faultsText(line);
  return `${rateText(line.rate)}${faults === "" ? "" : ` (${faults})`}`;
}

function markdown(head, rows) {
  return [head, head.map(() => "---"), ...rows]
    .map((cells) => `| ${cells.join(" | ")} |\n`)
    .join("");
}

export function peersTable(lines) {
  const places = [...new Set(lines.map((line) => line.place).filter(Boolean))];
  return places.map((place) => tableOf(lines, place)).join("\n") + profilesTable(lines);
}

const shareTitles = {
  sockets: "sockets",
  fdatasync: "fdatasync",
  libuvAndLevelDb: "libuv, LevelDB",
  mainThread: "main thread",
  garbage: "collector",
  v8Threads: "V8's threads",
  otherKernel: "other kernel",
};

/** Empty where nothing was profiled. */
function profilesTable(lines) {
  const rows = lines
    .filter(({ profile }) => profile !== undefined)
    .map(({ scenario, broker, place, profile }) => [
      `${scenario}, ${broker}, ${place}`,
      ...Object.keys(shareTitles).map((share) => profile.shares[share] ?? 0),
      profile.beyondOurCode,
    ]);
  if (rows.length === 0) return "";
  const head = ["run", ...Object.values(shareTitles), "the first three"];
  return `\nWhere the CPU went, in percent:\n\n${markdown(head, rows)}`;
}

function brokersIn(lines) {
  return [...new Set(lines.map((line) => line.broker).filter(Boolean))];
}

function scenariosIn(lines, place) {
  return peerScenarios.filter(({ name }) =>
    lines.some((line) => line.scenario === name && line.place === place),
  );
}

function tableOf(lines, place) {
  const names = brokersIn(lines);
  const judged = [];
  const rows = scenariosIn(lines, place).map((scenario) => {
    const rates = names.map((broker) => rateCell(find(lines, scenario.name, broker, place)));
    const ours = find(lines, scenario.name, "flagstone", place);
    const { text = "-", isMet } = verdict(lines, scenario, place) ?? {};
    if (isMet !== undefined) judged.push(isMet);
    const met = isMet === undefined ? "-" : isMet ? "yes" : "no";
    const own = [costText(ours), syncsText(ours), inMs(ours?.latencyUs?.p99), ours?.rssMib ?? "-"];
    const host = [ours?.stolenPercent ?? "-", coreText(ours)];
    return [scenario.name, ...rates, text, met, ...own, ...host];
  });
  const title = place === "pinned" ? "Broker on one core, load on the other" : "Both cores free";
  const own = ["Flagstone, each", "syncs of the log", "p99", "RSS MiB", "stolen %", "its core"];
  const table = markdown(["scenario", ...names, "asked", "met", ...own], rows);
  const sum = `${judged.filter(Boolean).length} of ${judged.length} targets are met.`;
  return `${title}, per second:\n\n${table}${judged.length === 0 ? "" : `\n${sum}\n`}`;
}

/** Rates of all brokers, a group of bars for each scenario, logarithmic. */
export function peersPlot(lines) {
  const place = lines.some((line) => line.place === "pinned") ? "pinned" : "free";
  const names = brokersIn(lines);
  const groups = scenariosIn(lines, place).map(({ name }) => ({
    name,
    values: names.map((broker) => find(lines, name, broker, place)?.rate),
  }));
  const title = place === "pinned" ? "messages/s, broker on one core" : "messages/s, free cores";
  return barPlot({ title, series: names, groups });
}
