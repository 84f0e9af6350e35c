// The pages of limits, connected clients and events.

import { disconnect, get } from "./api.js";
import { fromText } from "./bytes.js";
import { openDialog, submitButton, toast } from "./dialog.js";
import { h } from "./dom.js";
import { duration, localTime, number, plural, size } from "./format.js";
import { polled } from "./polled.js";
import { session } from "./session.js";
import { badge, bytesText, emptyState, meter, notice, table } from "./widgets.js";

/** As in the shipped alert. */
const PERCENT_HIGH = 80;

/** @type {(value: string) => Child} */
const text = (value) => bytesText(fromText(value));

/** @type {(missing: string[]) => Child} */
const warnings = (missing) => missing.map((reason) => notice("warn", text(reason)));

/** @type {(shown: number, total: number, noun: string, command: string) => Child} */
const rest = (shown, total, noun, command) => total > shown && h("p.end", `${number(shown)} of ${plural(total, noun)}. ${command} lists more.`);

/** @type {(limit: Api.Limit) => Child[]} */
const limitRow = ({ subject, resource, used, user, max, percent, is_per_node }) => [
  h("span.mono", text(subject)),
  resource,
  percent !== null && meter(percent, 100, "Usage"),
  percent !== null && badge(percent >= 100 ? "bad" : percent >= PERCENT_HIGH ? "warn" : "good", `${number(percent)}%`),
  [used ?? "counting", user && h("span.quiet", " (", text(user), ")")],
  [max, is_per_node && h("span.quiet", " per node")],
];

/** @type {Page} */
export const limitsPage = (signal) =>
  polled(signal, h("h1", "Limits"), async () => {
    const { limits, total } = await get("limits", {}, signal);
    if (!total) return emptyState("folder", "No limit is set", "Set one with kvctl limit set.");
    const columns = ["On.name", "Limit", "Usage.share.wide", "Share.number", "Used.number", "Of.number"];
    return [table(columns, limits.map(limitRow)), rest(limits.length, total, "limit", "kvctl limit list")];
  });

/**
 * Handles the buttons of all rows, which are updated in place and so cannot have listeners of their own.
 * @type {(event: MouseEvent) => Promise<void>}
 */
async function confirmDisconnect({ target }) {
  const { node, id, user, address } = /** @type {HTMLElement} */ (target).dataset;
  if (!id) return;
  const body = h("p", "Close the connection of ", text(user), ` from ${address}? The client will probably reconnect.`);
  const action = submitButton("Disconnect", "danger");
  const submit = async (signal) => toast((await disconnect(node, id, signal)) ? "Disconnected" : "The connection was already closed");
  await openDialog({ title: `Disconnect ${node}-${id}`, body, action, submit, effect: "disconnected" });
}

/** @type {(listed: { node: string, client: Api.Client }) => Child[]} */
const clientRow = ({ node, client }) => [
  h("span.mono", `${node}-${client.id}`),
  h("span.mono", text(client.user)),
  text(client.address),
  client.protocol,
  duration(client.age_s),
  number(client.requests),
  size(client.bytes),
  number(client.watches),
  number(client.leases),
  size(client.unsent_bytes),
  session.may_disconnect &&
    h("button", { type: "button", "data-node": node, "data-id": client.id, "data-user": client.user, "data-address": client.address }, "Disconnect"),
];

/** @type {Page} */
export const clientsPage = (signal) => {
  const page = polled(signal, h("h1", "Clients"), async () => {
    const { clients, total, missing } = await get("clients", {}, signal);
    const load = ["Requests/s.number", "Bytes/s.number.wide", "Watches.number.wide", "Leases.number.wide", "Unsent.number.wide"];
    const columns = ["Connection.wide", "User", "Address.wide", "Protocol.wide", "Age.number.wide", ...load, "Action.number"];
    const identities = clients.map(({ node, client }) => `${node}-${client.id} ${client.address}`);
    return [warnings(missing), table(columns, clients.map(clientRow), identities), rest(clients.length, total, "connection", "kvctl clients")];
  });
  page.addEventListener("click", confirmDisconnect);
  return page;
};

/** @type {(listed: { event: Api.Event, nodes: string[] }) => Child[]} */
const eventRow = ({ event, nodes }) => [localTime(event.unix_ms), badge(event.is_incident ? "warn" : "info", event.kind), nodes.join(", "), text(event.text)];

/** @type {Page} */
export const eventsPage = (signal) =>
  polled(signal, h("h1", "Events"), async () => {
    const { events, total, missing } = await get("events", {}, signal);
    const columns = ["Time.when", "Kind", "Nodes.wide", "Event.fill"];
    return [warnings(missing), table(columns, events.map(eventRow)), rest(events.length, total, "event", "kvctl events")];
  });
