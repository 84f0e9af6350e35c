// Polls the state of the cluster for the top bar and the cluster page, and decides which problems to report.

import { get, getCluster } from "./api.js";
import { byId, h, morph } from "./dom.js";
import { capitalize, duration, nodeList } from "./format.js";
import { poll } from "./live.js";
import { href } from "./routes.js";

/** @typedef {{ tone: Tone, title: string, text: string | false }} Problem */

/** The time that the charts cover, and the length of the periods that the nodes report for it. */
const [CHARTED_MS, PERIOD_MS] = [3_600_000, 30_000];
/** The time that the page's own samples cover, one for each poll. */
const DETAILED_MS = 300_000;
/** A continuous backup that is further behind has stopped, or cannot keep up. */
const BACKUP_LAG_MAX_S = 60;
/** Reading the backups needs a quorum, and counts as a request of the user. */
const BACKUPS_PAUSE_MS = 5000;

/**
 * The load of the cluster at the latest polls, and in the last hour. Both are oldest first.
 * @type {Sample[][]}
 */
let [polls, samples] = [[], []];
const listeners = new Set();
/** @type {Polled<Api.Cluster>} */
let latest = { isOutdated: true };
let clusterId = "";
/** @type {Polled<Api.Routes["backups"]>} */
let backups = {};

/**
 * Calls `listener` with the state of the cluster and the samples, now and whenever they change.
 * @type {(signal: AbortSignal, listener: (state: Polled<Api.Cluster>, samples: Sample[]) => void) => void}
 */
export function onStatus(signal, listener) {
  listeners.add(listener);
  signal.addEventListener("abort", () => listeners.delete(listener));
  listener(latest, samples);
}

/** @type {() => void} */
export function followStatus() {
  // A known problem stays until a newer response has arrived.
  poll(null, () => get("backups"), (state) => state.isOutdated || (backups = state), BACKUPS_PAUSE_MS);
  poll(null, getCluster, (state) => {
    const { data: cluster, error } = (latest = state);
    if (cluster) {
      clusterId = cluster.id;
      record(cluster.nodes.flatMap((node) => node.view?.figures ?? []));
      const up = cluster.nodes.filter((node) => node.is_up).length;
      const tone = problems(cluster)[0]?.tone ?? "good";
      showSummary(tone, capitalize(cluster.problem?.split(":")[0] ?? `${up} of ${cluster.nodes.length} nodes up`));
    } else {
      showSummary(error ? "bad" : "neutral", "Unknown");
    }
    for (const listener of listeners) listener(latest, samples);
  });
}

function showSummary(tone, text) {
  morph(byId("status"), h(`a.pill.${tone}`, { href: href("cluster") }, text));
  document.title = `${{ good: "✓ ", warn: "! ", bad: "✗ " }[tone] ?? ""}kv-server ${clusterId.slice(0, 8)}`;
}

/** @type {(nodes: Api.Rates[]) => void} */
function record(nodes) {
  const now = Date.now();
  // After a pause in a hidden tab, the nodes' periods fill the gap.
  polls = now - polls.at(-1)?.at > PERIOD_MS ? [] : polls.filter(({ at }) => now - at < DETAILED_MS);
  polls.push(sample(now, nodes.map((it) => [it.writes, it.reads, it.p50_ms, it.p99_ms])));
  samples = [];
  for (let back = CHARTED_MS / PERIOD_MS; back > 0 && now - back * PERIOD_MS < polls[0].at; back--) {
    const periods = nodes.map((it) => it.last_hour.at(-back)).filter(Boolean);
    if (periods.length) samples.push(sample(now - back * PERIOD_MS, periods));
  }
  samples.push(...polls);
}

/** @type {(at: number, nodes: Api.Period[]) => Sample} */
function sample(at, nodes) {
  const sum = (index) => nodes.reduce((sum, it) => sum + it[index], 0);
  const max = (index) => Math.max(0, ...nodes.map((it) => it[index]));
  return { at, writes: sum(0), reads: sum(1), p50: max(2), p99: max(3) };
}

/**
 * Returns one `{ tone, title, text }` per problem, worst first, however many nodes report it.
 * @type {(cluster: Api.Cluster) => Problem[]}
 */
export function problems(cluster) {
  /** @type {Problem[]} */
  const found = [];
  const down = cluster.nodes.filter((node) => !node.is_up && !node.is_superseded).map((node) => String(node.id));
  const areDown = down.length > 0 && `${capitalize(nodeList(down))} ${down.length === 1 ? "is" : "are"} down.`;
  if (cluster.problem) found.push({ tone: "bad", title: `${capitalize(cluster.problem)}.`, text: areDown });
  else if (areDown) found.push({ tone: "warn", title: areDown, text: tolerance(cluster) });
  const superseded = cluster.nodes.filter((node) => node.is_superseded).map((node) => node.id);
  if (superseded.length > 0) {
    const title = `A takeover has superseded ${nodeList(superseded)}.`;
    found.push({ tone: "warn", title, text: "Keep their data. Save the output of kvctl members lost-writes, and then run kvctl members rejoin." });
  }

  /** @param {Partial<Api.Alarm>} alarm */
  const isExplained = ({ name, text }) =>
    (name === "no_quorum" && /^(no quorum|no leader|switching)/.test(cluster.problem)) ||
    (name === "peer_down" && text.match(/\d+/g)?.every((id) => down.includes(id)));
  const alarms = new Map();
  for (const { id, view, problem } of cluster.nodes) {
    const diskFullIn = view?.figures.disk_full_in_s;
    /** @type {Partial<Api.Alarm>[]} */
    const filling = diskFullIn ? [{ text: `at the rate at which all programs write to it, the disk will be full in about ${duration(diskFullIn)}` }] : [];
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
  for (const backup of backups.data?.backups ?? []) {
    const problem = backupProblem(backup);
    if (problem) found.push({ tone: "warn", title: `The backup ${backup.name} is ${problem.state}:`, text: problem.reason });
  }
  if (backups.error && !cluster.problem) {
    found.push({ tone: "warn", title: "The state of the backups is unknown:", text: backups.error.message });
  }
  return found;
}

/** @type {(backup: Api.Backup) => { tone: Tone, state: string, reason: string } | null} */
export function backupProblem({ mode, failure, has_lost_hold, lag_s }) {
  if (failure) return { tone: "bad", state: "failing", reason: failure };
  if (has_lost_hold) return { tone: "bad", state: "behind", reason: "The history that it needs is gone, so it will have a gap." };
  if (mode !== "continuous" || lag_s <= BACKUP_LAG_MAX_S) return null;
  return { tone: "warn", state: "stalled", reason: `It is ${duration(lag_s)} behind. See the messages of kvctl backup run.` };
}

/**
 * Says how many more voters may fail.
 * @type {(cluster: Api.Cluster) => string}
 */
export function tolerance({ to_spare }) {
  return to_spare ? `The cluster tolerates ${to_spare} more node failure${to_spare === 1 ? "" : "s"}.` : "One more node failure would stop all writes.";
}
