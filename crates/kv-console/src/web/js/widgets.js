// The small elements that several pages share.

import { displayParts, escapeAll, splitPadding, trimPartial } from "./bytes.js";
import { h, svg } from "./dom.js";
import { localTime } from "./format.js";
import { foldersOf, href } from "./routes.js";

/** Outlines on a grid of 16 by 16. */
const ICONS = {
  alert: "M8 2l6.5 11.5h-13zM8 6.5v3.2M8 11.6v.1",
  chevron: "M6 4l4 4-4 4",
  clock: "M8 2a6 6 0 100 12A6 6 0 008 2zM8 5v3.2l2 1.3",
  copy: "M5.5 5.5h8v8h-8zM3 10.5h-.5v-8h8V3",
  download: "M8 2.5v8M4.5 7.5L8 11l3.5-3.5M3 13.5h10",
  edit: "M2.5 13.5l.7-3L11 2.7 13.3 5l-7.8 7.8z",
  folder: "M2 3.5h4.2L7.7 5H14v7.5H2z",
  key: "M4 2h5l3.5 3.5V14H4zM9 2v3.5h3.5",
  link: "M6.5 9.5l3-3M7.5 4.5l1-1a2.8 2.8 0 014 4l-1 1M8.5 11.5l-1 1a2.8 2.8 0 01-4-4l1-1",
  lock: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 015 0v2",
  plus: "M8 3v10M3 8h10",
  search: "M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM10.3 10.3l3.2 3.2",
  trash: "M2.5 4.5h11M6 4.5v-2h4v2M4 4.5l.6 9h6.8l.6-9",
  undo: "M5.5 3L2.5 6l3 3M2.5 6h7a3.5 3.5 0 010 7H7",
};

/** @type {(name: keyof typeof ICONS) => SVGElement} */
export const icon = (name) =>
  svg(`svg.icon.icon-${name}`, { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));

/**
 * Creates a button. `shortcut` is the key that presses it.
 * @param {string} label
 * @param {(event: MouseEvent) => unknown} onclick
 * @param {{ style?: string, symbol?: keyof typeof ICONS, shortcut?: string }} [options]
 * @returns {HTMLButtonElement}
 */
export function button(label, onclick, { style = "", symbol, shortcut } = {}) {
  const attributes = { type: "button", onclick, "data-shortcut": shortcut, title: shortcut && `Shortcut: ${shortcut}` };
  return h(`button.${style}`, attributes, symbol && icon(symbol), label);
}

/** @type {(tone: Tone | `kind.${string}`, text: string) => HTMLElement} */
export const badge = (tone, text) => h(`span.badge.${tone}`, text);

const KIND_TONES = { created: "good", updated: "info", deleted: "bad" };

/** @type {(kind: Api.Kind) => HTMLElement} */
export const kindBadge = (kind) => badge(`kind.${KIND_TONES[kind]}`, kind);

/** @type {(tone: Tone, ...content: Child[]) => HTMLElement} */
export const notice = (tone, ...content) => h(`div.notice.${tone}`, icon("alert"), h("div", content));

/** @type {(symbol: keyof typeof ICONS, title: string, ...rest: Child[]) => HTMLElement} */
export const emptyState = (symbol, title, ...rest) => h("div.empty", icon(symbol), h("strong", title), h("div", rest));

/**
 * Shows bytes on one line. Escape sequences are marked, so they cannot be confused with text that looks like them.
 * @type {(bytes: Bytes) => Child}
 */
export const fragmentText = (bytes) =>
  displayParts(bytes).map((part, index) => (index % 2 ? h("span.escape", part) : part || null));

/** @type {(whitespace: Bytes) => Child} */
const padding = (whitespace) => whitespace !== "" && h("span.escape", escapeAll(whitespace));

/**
 * Like `fragmentText`, for a key or a name: whitespace at its ends is escaped too.
 * @type {(bytes: Bytes) => Child}
 */
export function bytesText(bytes) {
  const [leading, middle, trailing] = splitPadding(bytes);
  return [padding(leading), fragmentText(middle), padding(trailing)];
}

/**
 * Shows bytes so that a lack of room cuts out their middle, since long keys tend to differ at the end.
 * @type {(bytes: Bytes) => Child}
 */
export function elided(bytes) {
  const END_BYTES = 10;
  const [leading, middle, trailing] = splitPadding(bytes);
  const start = trimPartial(middle.slice(0, -END_BYTES));
  return [padding(leading), h("span.start", fragmentText(start)), h("span", fragmentText(middle.slice(start.length))), padding(trailing)];
}

/**
 * Shows the beginning of a value on one line.
 * @type {(bytes: Bytes) => Child}
 */
export const previewText = (bytes) => fragmentText(trimPartial(bytes).replace(/[ \t\r\n]+/g, " ").slice(0, 512));

/**
 * Names the keys that a prefix selects.
 * @type {(prefix: Bytes) => Child}
 */
export const prefixText = (prefix) => (prefix ? [!prefix.endsWith("/") && "All keys that start with ", bytesText(prefix)] : "All keys");

/** @type {(key: Bytes, shown?: Bytes) => HTMLElement} */
export const keyLink = (key, shown = key) => h("a.mono", { href: href("key", key) }, bytesText(shown));

/** @type {(id: string) => HTMLElement} */
export const leaseLink = (id) => h("a.mono", { href: href("lease", id) }, id);

/**
 * Shows when a revision was written, and by whom.
 * @type {(stamp: Api.Stamp) => Child}
 */
export const stampText = ({ unix_ms, user }) => [
  unix_ms ? h("time", { title: new Date(unix_ms).toISOString() }, localTime(unix_ms)) : h("span.quiet", "time unknown"),
  user && [h("span.quiet", " by "), h("bdi.user", user)],
];

/**
 * Shows a key or prefix as a heading, in which each folder is a link.
 * @type {(path: Bytes) => HTMLElement}
 */
export function pathHeading(path) {
  const folders = foldersOf(path).filter((folder) => folder !== path);
  const link = (folder, index) => h("a", { href: href("keys", folder) }, bytesText(folder.slice(folders[index - 1]?.length)));
  return h(
    "div.path",
    h("a.root", { href: href("keys") }, "All keys"),
    h("h1.mono", folders.map(link), bytesText(path.slice(folders.at(-1)?.length))),
  );
}

/**
 * Creates a table. A column is its title, optionally followed by classes: "Size.number". A row is a list of cells.
 * In a live update, a row is recognized by its entry in `identities`, or else by its first link.
 * @type {(columns: string[], rows: Child[][], identities?: (string | number)[]) => HTMLElement}
 */
export function table(columns, rows, identities = []) {
  const parts = columns.map((column) => column.split("."));
  const cell = (tag, index, content) => h([tag, ...parts[index].slice(1)].join("."), { "data-title": parts[index][0] }, content);
  const head = h("tr", parts.map(([title], index) => cell("th", index, title)));
  const body = rows.map((row) => h("tr", row.map((content, index) => cell("td", index, [content]))));
  body.forEach((row, index) => (row.dataset.identity = String(identities[index] ?? row.querySelector("a")?.hash ?? "")));
  return h("div.table", h("table", h("thead", head), h("tbody", body)));
}

/**
 * Creates a list of labeled facts from `[label, value]` pairs. Entries that are not pairs are skipped.
 * @type {(pairs: Child[]) => HTMLElement}
 */
export const facts = (pairs) =>
  h("dl.facts", pairs.filter(Array.isArray).map(([label, value]) => h("div", h("dt", label), h("dd", value))));

/** @type {(value: number, max: number, label: string) => HTMLElement} */
export const meter = (value, max, label) => h("meter", { value, max, "aria-label": label });
