// The page of one key: its value, its metadata and its history.

import { deleteKey } from "./actions.js";
import { getKey } from "./api.js";
import { copy } from "./dialog.js";
import { fill, h } from "./dom.js";
import { createKey, editKey } from "./editor.js";
import { number, size } from "./format.js";
import { keyHistory } from "./history.js";
import { onChanges, throttled } from "./live.js";
import { foldersOf } from "./routes.js";
import { valueView } from "./value.js";
import { button, emptyState, facts, leaseLink, notice, pathHeading, stampText } from "./widgets.js";

/** @type {Page} */
export function keyPage(signal, key) {
  const [problem, summary, history] = [h("div"), h("div", h("p.loading", "Loading…")), h("div")];
  const value = valueView(key);
  const details = h("div", summary, value.element);
  /** Undefined until the key is loaded, and null if it does not exist. */
  let item;

  const controls = {
    create: button("Create", () => editKey(key, null), { style: "primary", symbol: "plus", shortcut: "e" }),
    sibling: button("New key", () => createKey(foldersOf(key).at(-1) ?? ""), { symbol: "plus", shortcut: "n" }),
    delete: button("Delete", () => deleteKey(key), { symbol: "trash", shortcut: "d" }),
    edit: button("Edit", () => editKey(key, item), { style: "primary", symbol: "edit", shortcut: "e" }),
  };
  for (const control of [value.element, ...Object.values(controls)]) control.hidden = true;

  /** @param {Api.Routes["key"]} found */
  function show(found) {
    controls.create.hidden = !found.may_write || found.item !== null;
    controls.edit.hidden = controls.delete.hidden = controls.sibling.hidden = !found.may_write || found.item === null;
    if (item === undefined) fill(history, keyHistory(signal, key, found.may_write));
    else if (item?.revision === found.item?.revision) return;
    item = found.item;
    value.element.hidden = !item;
    if (!item) {
      fill(summary, emptyState("key", "This key does not exist", "If it was deleted, its history has the last value."));
      return;
    }
    value.show(item);
    const pairs = [
      ["Modified", stampText(item.stamp)],
      ["Revision", number(item.revision)],
      ["Created at revision", number(item.create_revision)],
      ["Version", number(item.version)],
      ["Size", size(item.value.length)],
      item.lease && ["Lease", leaseLink(item.lease)],
    ];
    fill(summary, facts(pairs));
  }

  const refresh = throttled(signal, async () => {
    try {
      show(await getKey(key, null, signal));
      fill(problem);
      details.classList.remove("outdated");
    } catch (error) {
      fill(problem, notice("bad", error.message));
      details.classList.add("outdated");
      if (item === undefined) fill(summary);
    }
  });
  onChanges(signal, (someChange) => someChange((change) => change.key === key) && refresh());
  refresh();

  const copyLink = button("Copy link", () => copy(location.href, "the link"), { symbol: "link" });
  const heading = h("header.heading", pathHeading(key), h("div.actions", copyLink, Object.values(controls)));
  return h("div.page", heading, problem, details, history);
}
