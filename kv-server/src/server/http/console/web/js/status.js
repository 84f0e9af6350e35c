// Polls the state of the cluster for the top bar and the cluster page, and decides which problems to report.

import { getCluster, setOffline } from "./api.js";
import { byId, h, morph } from "./dom.js";
import { capitalize, duration, nodeList } from "./format.js";
import { poll } from "./live.js";
import { href } from "./routes.js";

/** @typedef {{ tone: Tone, title: string, text: string | false }} Problem */

/** The number of samples in a chart. */
export const SAMPLES_MAX = 300;

/**
 * The load of the cluster since the page was opened, oldest first.
 * @type {Sample[]}
 */
const samples = [];
const listeners = new Set();
let latest = null;

/**
 * Calls `listener` with the cluster and the samples, now and after each poll.
 * @type {(signal: AbortSignal, listener: (cluster: Api.Cluster, samples: Sample[]) => void) => void}
 */
export function onStatus(signal, listener) {
  listeners.add(listener);
  signal.addEventListener("abort", () => listeners.delete(listener));
  if (latest) listener(latest, samples);
}

/** @type {() => void} */
export function followStatus() {
  poll(null, async () => {
    try {
      latest = await getCluster();
    } catch (error) {
      showSummary("bad", "Unknown");
      return setOffline(error);
    }
    setOffline(null);
    samples.push(sample(latest));
    if (samples.length > SAMPLES_MAX) samples.shift();
    const up = latest.nodes.filter((node) => node.is_up).length;
    const tone = problems(latest)[0]?.tone ?? "good";
    showSummary(tone, capitalize(latest.problem?.split(":")[0] ?? `${up} of ${latest.nodes.length} nodes up`));
    for (const listener of listeners) listener(latest, samples);
  });
}

function showSummary(tone, text) {
  morph(byId("status"), h(`a.pill.${tone}`, { href: href("cluster") }, text));
  document.title = `${tone === "bad" ? "✗" : "✓"} kv-server ${latest?.id.slice(0, 8) ?? ""}`;
}

/** @type {(cluster: Api.Cluster) => Sample} */
function sample(cluster) {
  const figures = cluster.nodes.flatMap((node) => node.view?.figures ?? []);
  const sum = (name) => figures.reduce((sum, it) => sum + it[name], 0);
  const max = (name) => Math.max(0, ...figures.map((it) => it[name]));
  return { writes: sum("writes"), reads: sum("reads"), p50: max("p50_ms"), p99: max("p99_ms") };
}

/**
 * Returns one `{ tone, title, text }` per problem, worst first, however many nodes report it.
 * @type {(cluster: Api.Cluster) => Problem[]}
 */
export function problems(cluster) {
  /** @type {Problem[]} */
  const found = [];
  const down = cluster.nodes.filter((node) => !node.is_up).map((node) => String(node.id));
  const areDown = down.length > 0 && `${capitalize(nodeList(down))} ${down.length === 1 ? "is" : "are"} down.`;
  if (cluster.problem) found.push({ tone: "bad", title: `${capitalize(cluster.problem)}.`, text: areDown });
  else if (areDown) found.push({ tone: "warn", title: areDown, text: tolerance(cluster) });

  /** @param {Partial<Api.Alarm>} alarm */
  const isExplained = ({ name, text }) =>
    (name === "no_quorum" && /^no (quorum|leader)/.test(cluster.problem)) ||
    (name === "peer_down" && text.match(/\d+/g)?.every((id) => down.includes(id)));
  const alarms = new Map();
  for (const { id, view, problem } of cluster.nodes) {
    const diskFullIn = view?.figures.disk_full_in_s;
    /** @type {Partial<Api.Alarm>[]} */
    const filling = diskFullIn ? [{ text: `at the current rate, the disk will be full in about ${duration(diskFullIn)}` }] : [];
    /** @type {Partial<Api.Alarm>[]} */
    const observed = problem ? [{ text: problem }] : [];
    for (const alarm of [...observed, ...(view?.alarms ?? []), ...filling]) {
      if (isExplained(alarm)) continue;
      const { ids, seconds } = alarms.get(alarm.text) ?? { ids: [], seconds: 0 };
      alarms.set(alarm.text, { ids: [...ids, id], seconds: Math.max(seconds, alarm.for_s ?? 0) });
    }
  }
  for (const [text, { ids, seconds }] of alarms) {
    found.push({ tone: "warn", title: `${capitalize(nodeList(ids))}${seconds ? `, for ${duration(seconds)}` : ""}:`, text });
  }
  return found;
}

/**
 * Says how many more voters may fail.
 * @type {(cluster: Api.Cluster) => string}
 */
export function tolerance({ to_spare }) {
  return to_spare ? `The cluster tolerates ${to_spare} more node failure${to_spare === 1 ? "" : "s"}.` : "One more node failure would stop all writes.";
}
