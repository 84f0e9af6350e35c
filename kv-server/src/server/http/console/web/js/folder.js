// The pages of a prefix: its keys, and its recent changes.

import { get } from "./api.js";
import { h, morph } from "./dom.js";
import { createKey } from "./editor.js";
import { number, plural, size } from "./format.js";
import { historyEnd } from "./history.js";
import { onChanges, throttled } from "./live.js";
import { pager } from "./pager.js";
import { foldersOf, href } from "./routes.js";
import { session } from "./session.js";
import { badge, button, emptyState, keyLink, kindBadge, pathHeading, previewText, stampText, table } from "./widgets.js";

/** The number of keys that a revision shows before it is expanded. */
const KEYS_SHOWN = 4;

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
    async load(from) {
      const { keys, next } = await get("keys", { prefix, from }, signal);
      return { items: keys, next: next && atob(next) };
    },
    show(keys) {
      const empty = () => emptyState("folder", prefix ? "No keys with this prefix" : "No keys yet", "Deleted keys are listed under Changes.");
      morph(list, keys.length ? table(columns, keys.map(row)) : empty());
    },
  });
  return frame(signal, "keys", prefix, pages, list);
}

/** @type {Page} */
export function changesPage(signal, prefix) {
  const list = h("div");
  /** @type {HTMLInputElement} */
  const time = h("input", { type: "datetime-local", step: 1, onchange: () => pages.restart() });
  const change = ({ key, kind }) => h("div.change", kindBadge(kind), relativeLink(prefix, atob(key)));
  const row = ({ revision, stamp, count, changes }) => [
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
  ];
  const pages = pager(signal, {
    async load(from) {
      // The field has whole seconds, and the changes within the chosen one belong to the result.
      const unix_ms = time.value ? Math.max(0, new Date(time.value).getTime() + 999) : null;
      const page = await get("changes", { prefix, from, unix_ms }, signal);
      return { ...page, items: page.revisions };
    },
    show(revisions, page) {
      const columns = ["Revision.number.wide", "Time.when", "Keys.fill"];
      morph(list, revisions.length > 0 && table(columns, revisions.map(row)), historyEnd(revisions, page));
    },
    moreLabel: "Look for older changes",
    requests: 4,
    isInUse: () => list.querySelector("details[open]") !== null,
  });
  return frame(signal, "changes", prefix, pages, list, h("label.until", "Up to", time));
}

/** Links to a key by its path below the folder of `prefix`. */
const relativeLink = (prefix, key) => keyLink(key, key.slice(foldersOf(prefix).at(-1)?.length) || key);

/** Adds the heading and the tabs to a list, and keeps it current. */
function frame(signal, current, prefix, pages, list, controls) {
  const refresh = throttled(signal, pages.refresh);
  onChanges(signal, (someChange) => someChange(({ key }) => key.startsWith(prefix)) && refresh());
  const tab = (name, label, shortcut) =>
    h("a", { href: href(name, prefix), "aria-current": name === current && "page", "data-shortcut": shortcut }, label);
  const create = () => createKey(prefix);
  return h(
    "div.page",
    h(
      "header.heading",
      prefix ? pathHeading(prefix) : h("h1", session.may_read_all ? "All keys" : "Keys you may read"),
      h("div.actions", session.may_edit && button("New key", create, { style: "primary", symbol: "plus", shortcut: "n" })),
    ),
    h("div.tabs", h("nav", { "aria-label": "Views" }, tab("keys", "Keys"), tab("changes", "Changes", "h")), controls),
    list,
    pages.footer,
  );
}
