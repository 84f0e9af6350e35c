// The cluster page: problems, load, data size, nodes, latency and slow requests.

import { fromText } from "./bytes.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { capitalize, duration, millis, number, size } from "./format.js";
import { showPolled } from "./polled.js";
import { href } from "./routes.js";
import { session } from "./session.js";
import { onStatus, problems, tolerance } from "./status.js";
import { badge, bytesText, facts, meter, notice, table } from "./widgets.js";

/** The nodes are sampled at different times, so a smaller lag means nothing. */
const LAG_MIN = 1000;
const SLOW_REQUESTS_MAX = 20;
const CONSUMERS_MAX = 5;

/** @type {Page} */
export function clusterPage(signal) {
  const page = h("div.page", h("p.loading", "Loading…"));
  onStatus(signal, (state, samples) => showPolled(page, state, (cluster) => overview(cluster, samples)));
  return page;
}

/** @type {(cluster: Api.Cluster, samples: Sample[]) => Child} */
function overview(cluster, samples) {
  const leader = cluster.leader ? `Node ${cluster.leader} is the leader.` : "There is no leader.";
  // With a node down, the banner says it.
  const spare = cluster.nodes.every((node) => node.is_up) && !cluster.problem && tolerance(cluster);
  const title = h("h1", "Cluster ", h("span.mono.quiet", cluster.id.slice(0, 8)));
  return [
    h("header.heading", h("div", title, h("p.quiet.verdict", leader, " ", spare))),
    h("div.problems", problems(cluster).map(({ tone, title, text }) => notice(tone, h("strong", title), " ", text))),
    h("dl.tiles", tiles(cluster, samples)),
    h("h2", "Nodes"),
    h("ul.nodes", cluster.nodes.map((node) => nodeCard(node, cluster))),
    h("h2", "Latency"),
    latency(cluster),
    load(cluster, "users", "User"),
    load(cluster, "prefixes", "Key prefix"),
    h("h2", "Slow requests"),
    slowRequests(cluster),
  ];
}

/** @type {(cluster: Api.Cluster, samples: Sample[]) => Child} */
function tiles(cluster, samples) {
  const tile = (label, value, extra) => h("div.card", h("dt", label), h("dd", h("strong", value), extra));
  const charted = (label, name, format) => tile(label, format(samples.at(-1)[name]), chart(samples.map((it) => [it.at, it[name]]), format));
  const views = cluster.nodes.flatMap((node) => node.view ?? []);
  const [largest] = views.filter((view) => view.data_bytes !== null).sort((a, b) => b.data_bytes - a.data_bytes);
  const [busiest] = views.map((view) => view.figures.busiest).filter(Boolean).sort((a, b) => b[1] - a[1]);
  const quota = largest?.quota_bytes
    ? [h("small", `of a ${size(largest.quota_bytes)} quota`), meter(largest.data_bytes, largest.quota_bytes, "Share of the quota")]
    : h("small", "with history; no quota");
  return [
    charted("Writes per second", "writes", number),
    charted("Reads per second", "reads", number),
    charted("Latency, p50", "p50", millis),
    charted("Latency, p99", "p99", millis),
    tile("Data size", largest ? size(largest.data_bytes) : "unknown", [quota, session.may_read_all && h("a", { href: href("space") }, "By prefix")]),
    tile("Revision", number(cluster.revision), busiest && h("small", `Busiest client: ${busiest[0]} (${number(busiest[1] * 100)}%)`)),
  ];
}

/** @type {(node: Api.Member, cluster: Api.Cluster) => HTMLElement} */
function nodeCard({ id, address, is_up, is_superseded, is_voter, view, error, restart, problem, certificate_expires }, cluster) {
  const role = view?.role ?? (is_superseded ? "superseded" : is_up ? "up" : "down");
  const tone = { leader: "info", follower: "neutral", learner: "neutral", up: "neutral", down: "bad", halted: "bad" }[role] ?? "warn";
  const tenure = view?.leads_for_s ? ` for ${duration(view.leads_for_s)}` : "";
  const verdict = restart.is_safe ? h("strong.good", "Safe to restart") : h("strong.warn", "Not safe to restart");
  return h(
    is_up ? "li.card" : "li.card.down",
    h("header", h("h3", `Node ${id}`), badge(tone, role + tenure + (is_voter || role === "learner" ? "" : ", no vote"))),
    h("p.quiet", h("span.mono", address), view && ` · ${view.release}`),
    view ? nodeFacts(view, cluster, problem !== null, certificate_expires) : h(is_up ? "p.reason.quiet" : "p.reason.bad", is_up ? `No details: ${error}` : capitalize(error)),
    is_up ? h("footer.verdict", verdict, h("p.quiet", capitalize(restart.reason))) : h("footer", h("strong.bad", is_superseded ? "Keep its data until it rejoins" : "Start this node")),
  );
}

/** @type {(view: Api.NodeSummary, cluster: Api.Cluster, isStuck: boolean, expires: number | null) => HTMLElement} */
function nodeFacts(view, cluster, isStuck, expires) {
  const left = expires - Date.now() / 1000;
  const lag = Math.max(...cluster.nodes.map((other) => other.view?.last_index ?? 0)) - view.applied_index;
  const progress = lag > LAG_MIN ? `${number(lag)} entries behind` : "up to date";
  return facts([
    ["Replication", isStuck ? "stuck" : cluster.leader ? progress : "no leader"],
    view.role === "learner" && ["Revisions behind", cluster.leader ? number(Math.max(0, cluster.revision - view.revision)) : "unknown"],
    view.role === "learner" && ["Age of the data", view.data_age_ms === null ? "unknown" : duration(Math.ceil(view.data_age_ms / 1000))],
    view.priority > 0 && ["Priority", number(view.priority)],
    ["Log write, p99", millis(view.figures.log_write_p99_ms)],
    view.data_bytes !== null && ["Data size", size(view.data_bytes)],
    view.disk_free !== null && ["Free disk space", size(view.disk_free)],
    ["Clients", number(view.connections)],
    expires !== null && ["Certificate", left > 0 ? `expires in ${duration(left)}` : h("span.bad", "expired")],
  ]);
}

/** @type {(ms: number | null) => string} */
const stage = (ms) => (ms === null ? "–" : millis(ms));

/** @type {(cluster: Api.Cluster) => HTMLElement} */
function latency(cluster) {
  const row = ({ id, view }) => {
    const { parts, round_trips_ms } = view.figures.latency;
    const peers = Object.entries(round_trips_ms).map(([peer, ms]) => `node ${peer}: ${millis(ms)}`);
    return [id, ...[parts.disk_ms, parts.network_ms, parts.queue_ms, parts.apply_ms].map(stage), peers.join(", ")];
  };
  const columns = ["Node", "Disk.number", "Network.number", "Queue.number", "Apply.number", "Round trips.wide"];
  return table(columns, cluster.nodes.filter((node) => node.view).map(row));
}

/**
 * Lists the users or prefixes with the most load on all nodes together.
 * @type {(cluster: Api.Cluster, kind: "users" | "prefixes", title: string) => Child}
 */
function load(cluster, kind, title) {
  /** @type {Map<string, Api.Consumer>} */
  const sums = new Map();
  for (const { name, requests, cost_ms } of cluster.nodes.flatMap((node) => node.view?.figures.load[kind] ?? [])) {
    const sum = sums.get(name) ?? { requests: 0, cost_ms: 0 };
    sums.set(name, { name, requests: sum.requests + requests, cost_ms: sum.cost_ms + cost_ms });
  }
  const top = [...sums.values()].sort((a, b) => b.cost_ms - a.cost_ms).slice(0, CONSUMERS_MAX);
  const rows = top.map((it) => [bytesText(fromText(it.name)), number(it.requests), `${number(it.cost_ms / 10, 1)}%`]);
  const columns = [`${title}.preview.mono`, "Requests per second.number", "CPU.number"];
  return rows.length > 0 && [h("h2", `Load by ${title.toLowerCase()}`), table(columns, rows)];
}

/** @type {(cluster: Api.Cluster) => HTMLElement} */
function slowRequests(cluster) {
  const all = cluster.nodes.flatMap(({ id, view }) => (view?.slow_requests ?? []).map((request) => ({ ...request, id })));
  if (!all.length) return h("p.card.none", "No request has taken longer than ", h("span.mono", "log.slow"), " since the nodes started.");
  const row = (it) => [
    `${duration(it.ago_s)} ago`,
    [it.op, !it.ok && badge("bad", "failed")],
    bytesText(fromText(it.key ?? "")),
    it.id,
    it.from,
    h("strong", millis(it.took_ms)),
    ...[it.queue_ms, it.quorum_ms, it.data_ms].map(stage),
  ];
  const columns = ["When", "Request", "Key.preview.mono", "Node.wide", "Client.wide", "Total.number", "Queue.number.wide", "Quorum.number.wide", "Data.number.wide"];
  return table(columns, all.sort((a, b) => a.ago_s - b.ago_s).slice(0, SLOW_REQUESTS_MAX).map(row));
}
