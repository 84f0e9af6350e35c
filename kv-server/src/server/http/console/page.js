// The web console. Data from the cluster is always inserted as text, never as markup.
"use strict";

const get = (id) => document.getElementById(id);
const number = (value, digits = 0) =>
  value.toLocaleString("en", { maximumFractionDigits: digits });

/** Creates an element with a class name and children. */
function make(tag, name, ...content) {
  const element = document.createElement(tag);
  if (name) element.className = name;
  element.append(...content);
  return element;
}

function bytes(count) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; count >= 1024 && unit < units.length - 1; unit++) count /= 1024;
  return `${number(count, count < 10 ? 1 : 0)} ${units[unit]}`;
}

function duration(seconds) {
  const [unit, length] =
    [["days", 86400], ["h", 3600], ["min", 60]].find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${number(seconds / length)} ${unit}`;
}

async function fetchJson(path) {
  const response = await fetch(path);
  // Only 401 opens the login form. A user who lacks a permission (403) sees the error inline.
  if (response.status === 401 && get("login").hidden) {
    get("login").hidden = false;
    get("user").focus();
  }
  if (!response.ok) throw new Error((await response.text()).trim() || `status ${response.status}`);
  return response.json();
}

// The cluster

const MINUTE = 60;
const samples = new Map();

/** Records a sample and returns a sparkline of the last minute. */
function sparkline(name, value) {
  const values = samples.get(name) ?? [];
  samples.set(name, values);
  values.push(value);
  if (values.length > MINUTE) values.shift();
  const highest = Math.max(1, ...values);
  const points = values.map((value, at) => `${MINUTE - values.length + at},${20 - (value / highest) * 19}`);
  const space = "http://www.w3.org/2000/svg";
  const svg = document.createElementNS(space, "svg");
  svg.setAttribute("viewBox", `0 0 ${MINUTE - 1} 20`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  const drawn = document.createElementNS(space, "polyline");
  drawn.setAttribute("points", points.join(" "));
  svg.append(drawn);
  return svg;
}

function showNode(node, cluster) {
  const { view, restart } = node;
  const card = make("li", node.is_up ? (node.id === cluster.leader ? "leads" : "") : "down");
  const leads = view?.leads_for_s ? `, for ${duration(view.leads_for_s)}` : "";
  const role = view ? view.role + leads + (node.is_voter ? "" : ", no vote") : node.is_up ? "up" : "down";
  card.append(make("h2", "", `node ${node.id}`, make("span", node.is_up ? "" : "bad", role)));
  card.append(make("p", "quiet", view ? `${node.address} · ${view.release}` : node.address));
  if (view) {
    const { figures } = view;
    const lag = Math.max(...cluster.nodes.map((other) => other.view?.last_index ?? 0)) - view.applied_index;
    // The nodes were sampled at different times, so ignore a small lag.
    const behind = lag > 1000 ? `${number(lag)} entries behind` : "up to date";
    const disk = view.disk_free === null ? "" : ` · ${bytes(view.disk_free)} free`;
    card.append(make("p", "", `${behind}${disk}`));
    card.append(make("p", "", `log writes ${number(figures.log_write_p99_ms, 1)} ms · ${number(view.connections)} ${view.connections === 1 ? "client" : "clients"}`));
  } else {
    card.append(node.is_up ? make("p", "quiet", `no details: ${node.error}`) : make("p", "bad", node.error));
  }
  const words = restart.is_safe ? "restart: safe" : "restart: wait";
  card.append(make("p", restart.is_safe ? "good" : "bad", words), make("p", "quiet", restart.reason));
  return card;
}

function showLoad(cluster) {
  const views = cluster.nodes.flatMap((node) => node.view ?? []);
  const sum = (name) => views.reduce((sum, view) => sum + view.figures[name], 0);
  const most = (name) => Math.max(0, ...views.map((view) => view.figures[name]));
  const shown = [
    ["writes a second", sum("writes"), 0],
    ["reads a second", sum("reads"), 0],
    ["half within, ms", most("p50_ms"), 1],
    ["99 % within, ms", most("p99_ms"), 1],
  ].map(([name, value, digits]) =>
    make("div", "", make("dt", "", name), make("dd", "", number(value, digits), sparkline(name, value))));
  const clients = views.map((view) => view.figures.busiest).filter(Boolean);
  if (clients.length) {
    const [client, part] = clients.reduce((one, other) => (other[1] > one[1] ? other : one));
    const share = `${client} ${number(part * 100)} %`;
    shown.push(make("div", "", make("dt", "", "busiest client"), make("dd", "", share)));
  }
  get("load").replaceChildren(...shown);
}

function show(cluster) {
  const up = cluster.nodes.filter((node) => node.is_up).length;
  const spare = cluster.to_spare ? `${cluster.to_spare} more may fail` : "one more failure stops all writes";
  get("summary").textContent = [
    `cluster ${cluster.id.slice(0, 8)}`,
    `${up} of ${cluster.nodes.length} nodes up, ${cluster.problem ?? spare}`,
    cluster.leader ? `node ${cluster.leader} leads` : "no leader",
    `revision ${number(cluster.revision)}`,
  ].join(" · ");
  document.title = `${cluster.problem ? "✗" : "✓"} kv-server ${cluster.id.slice(0, 8)}`;
  const alarms = cluster.nodes.flatMap(({ id, view }) => {
    const found = (view?.alarms ?? []).map((alarm) => `node ${id}, for ${duration(alarm.for_s)}: ${alarm.text}`);
    const full = view?.figures.disk_full_in_s;
    if (full) found.push(`node ${id}: the disk is full in about ${duration(full)} if it fills as it does now`);
    return found;
  });
  if (cluster.problem) alarms.unshift(cluster.problem);
  get("alarms").replaceChildren(...alarms.map((text) => make("li", "", text)));
  get("nodes").replaceChildren(...cluster.nodes.map((node) => showNode(node, cluster)));
  showLoad(cluster);
}

async function refresh() {
  if (!document.hidden) {
    try {
      show(await fetchJson("cluster.json"));
    } catch (error) {
      get("summary").textContent = `this node does not answer: ${error.message}`;
    }
  }
  setTimeout(refresh, 1000);
}

// The keys

let next = null;

const hex = (text) =>
  [...new TextEncoder().encode(text)].map((byte) => byte.toString(16).padStart(2, "0")).join("");

async function list(from) {
  const prefix = hex(get("prefix").value);
  try {
    const found = await fetchJson(`keys.json?prefix=${prefix}&from=${from ?? ""}`);
    const rows = found.keys.map((item) => {
      const about = `revision ${number(item.revision)} · ${bytes(item.size)}` + (item.lease ? ` · lease ${item.lease}` : "");
      const button = make("button", "", make("code", "", item.key), make("span", "quiet", about), make("code", "", item.value));
      button.addEventListener("click", () => history(item));
      return make("li", "", button);
    });
    if (!from) get("keys").replaceChildren();
    get("keys").append(...rows);
    next = found.next;
    get("more").hidden = !next;
    get("message").textContent = get("keys").children.length ? "" : "There are no such keys.";
  } catch (error) {
    get("message").textContent = error.message;
  }
}

async function history(item) {
  get("history-title").textContent = item.key;
  get("changes").replaceChildren(make("li", "quiet", "Loading …"));
  get("history").showModal();
  try {
    const { since, changes } = await fetchJson(`history.json?key=${item.id}`);
    const rows = changes.map(({ revision, now }) =>
      make("li", "", make("p", "quiet", `revision ${number(revision)}`), make("code", now ? "" : "bad", now ? now.value : "deleted")));
    const end = `Older changes than revision ${number(since)} can no longer be read.`;
    get("changes").replaceChildren(...rows, make("li", "quiet", end));
  } catch (error) {
    get("changes").replaceChildren(make("li", "bad", error.message));
  }
}

get("login").addEventListener("submit", async (event) => {
  event.preventDefault();
  const body = JSON.stringify({ user: get("user").value, secret: get("secret").value });
  const headers = { "content-type": "application/json" };
  const response = await fetch("login", { method: "POST", headers, body });
  get("secret").value = "";
  get("refused").textContent = response.ok ? "" : await response.text();
  if (response.ok) {
    get("login").hidden = true;
    list();
  }
});
get("search").addEventListener("submit", (event) => {
  event.preventDefault();
  list();
});
get("more").addEventListener("click", () => list(next));
document.addEventListener("keydown", (event) => {
  if (get("history").open) return;
  const rows = [...get("keys").querySelectorAll("button")];
  const at = rows.indexOf(document.activeElement);
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (event.key === "/" && document.activeElement !== get("prefix")) {
    event.preventDefault();
    get("prefix").focus();
  } else if (step && rows.length && (at >= 0 || document.activeElement === get("prefix"))) {
    event.preventDefault();
    (rows[at + step] ?? get("prefix")).focus();
  }
});

// A link may name a prefix: http://10.0.0.1:3331/#city/
try {
  get("prefix").value = decodeURIComponent(location.hash.slice(1));
} catch {
  // Ignore a fragment that is not valid percent-encoded UTF-8.
}
refresh();
list();
