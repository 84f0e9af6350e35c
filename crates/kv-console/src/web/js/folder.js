// The pages of a prefix: its keys, its recent changes, and its space.

import { deleteFolder, exportFolder } from "./actions.js";
import { get } from "./api.js";
import { h, morph } from "./dom.js";
import { createKey } from "./editor.js";
import { number, plural, size } from "./format.js";
import { historyEnd } from "./history.js";
import { pager } from "./pager.js";
import { revertFolder, undoChanges } from "./revert.js";
import { foldersOf, href } from "./routes.js";
import { session } from "./session.js";
import { spaceTable } from "./space.js";
import { badge, button, emptyState, keyLink, kindBadge, pathHeading, previewText, stampText, table } from "./widgets.js";

/** The number of keys that a revision shows before it is expanded. */
const KEYS_SHOWN = 4;
/** A listing with a longer name gives most of its width to the names. */
const SHORT_NAME_BYTES = 40;

/** @type {Page} */
export function folderPage(signal, prefix) {
  const list = h("div");
  const row = ({ key, preview, size: bytes, revision, lease }) => [
    [relativeLink(prefix, atob(key)), lease && badge("neutral", "lease")],
    previewText(atob(preview)),
    size(bytes),
    number(revision),
  ];
  const columns = ["Key.name", "Value.preview.mono.wide", "Size.number", "Revision.number.wide"];
  const pages = pager(signal, {
    list,
    isAffected: ({ key }) => key.startsWith(prefix),
    async load(from) {
      const { keys, next } = await get("keys", { prefix, from }, signal);
      return { items: keys, next: next && atob(next) };
    },
    show(keys) {
      const empty = () => emptyState("folder", prefix ? "No keys with this prefix" : "No keys yet", "Deleted keys are listed under Changes.");
      list.classList.toggle("long-keys", keys.some(({ key }) => atob(key).length - prefix.length > SHORT_NAME_BYTES));
      morph(list, keys.length ? table(columns, keys.map(row)) : empty());
    },
  });
  return frame("keys", prefix, pages.element);
}

/** @type {Page} */
export function changesPage(signal, prefix) {
  // The rows are updated in place, so they can have no listeners of their own.
  function onclick({ target }) {
    const { first, last } = target.closest("button")?.dataset ?? {};
    if (first) undoChanges(prefix, Number(first), Number(last));
  }
  const list = h("div", { onclick });
  const undo = (label, first, last, title) => h("button.plain", { type: "button", "data-first": first, "data-last": last, title }, label);
  /** @type {HTMLInputElement} */
  const time = h("input", { type: "datetime-local", step: 1, onchange: () => pages.restart() });
  const change = ({ key, kind }) => h("div.change", kindBadge(kind), relativeLink(prefix, atob(key)));
  const row = ({ revision, stamp, count, changes }, index, [newest]) => [
    number(revision),
    stampText(stamp),
    [
      changes.slice(0, KEYS_SHOWN).map(change),
      count > KEYS_SHOWN &&
        h(
          "details",
          h("summary", plural(count - KEYS_SHOWN, "more key")),
          changes.slice(KEYS_SHOWN).map(change),
          count > changes.length && h("div.quiet", `and ${number(count - changes.length)} more`),
        ),
    ],
    session.may_edit && [
      undo("Undo", revision, revision, "Undo this change"),
      index > 0 && undo("Undo from here", revision, newest.revision, "Undo this change and all that are listed above it"),
    ],
  ];
  const pages = pager(signal, {
    list,
    isAffected: ({ key }) => key.startsWith(prefix),
    async load(from) {
      // The field has whole seconds, and the changes within the chosen one belong to the result.
      const unix_ms = time.value ? Math.max(0, new Date(time.value).getTime() + 999) : null;
      const page = await get("changes", { prefix, from, unix_ms }, signal);
      return { ...page, items: page.revisions };
    },
    show(revisions, page) {
      const columns = ["Revision.number.wide", "Time.when", "Keys.fill", ".undo"];
      morph(list, revisions.length > 0 && table(columns, revisions.map(row), revisions.map((it) => it.revision)), historyEnd(revisions, page));
    },
    moreLabel: "Look for older changes",
    requests: 4,
    isInUse: () => list.querySelector("details[open]") !== null,
  });
  return frame("changes", prefix, pages.element, h("label.until", "Up to", time));
}

/** @type {Page} */
export const spacePage = (signal, prefix) => frame("space", prefix, spaceTable(signal, prefix));

/** Links to a key by its path below the folder of `prefix`. */
const relativeLink = (prefix, key) => keyLink(key, key.slice(foldersOf(prefix).at(-1)?.length) || key);

/** Adds the heading and the tabs. */
function frame(shown, prefix, content, controls) {
  const tab = (name, label, shortcut) =>
    h("a", { href: href(name, prefix), "aria-current": name === shown && "page", "data-shortcut": shortcut }, label);
  const actions = [
    button("Export", () => exportFolder(prefix), { symbol: "download" }),
    session.may_edit && [
      button("Revert…", () => revertFolder(prefix), { symbol: "undo" }),
      prefix.endsWith("/") && button("Delete folder", () => deleteFolder(prefix), { symbol: "trash" }),
      button("New key", () => createKey(prefix), { style: "primary", symbol: "plus", shortcut: "n" }),
    ],
  ];
  const title = prefix ? pathHeading(prefix) : h("h1", session.may_read_all ? "All keys" : "Keys you may read");
  const tabs = [tab("keys", "Keys"), tab("changes", "Changes", "h"), (prefix !== "" || session.may_read_all) && tab("space", "Space")];
  return h(
    "div.page",
    h("header.heading", title, h("div.actions", actions)),
    h("div.tabs", h("nav", { "aria-label": "Views" }, tabs), controls),
    content,
  );
}
