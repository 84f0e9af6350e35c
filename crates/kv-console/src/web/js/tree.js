// The key tree. A folder is a prefix that ends in a slash, and is loaded only while it is open.

import { get } from "./api.js";
import { display } from "./bytes.js";
import { h, morph } from "./dom.js";
import { cappedCount } from "./format.js";
import { onChanges, throttled } from "./live.js";
import { foldersOf, href } from "./routes.js";
import { session } from "./session.js";
import { elided, icon } from "./widgets.js";

/** @typedef {{ children: HTMLCollectionOf<HTMLElement> } & HTMLDivElement} Tree */

/** A link opens at most this many levels. */
const REVEALED_MAX = 16;

/**
 * Returns the tree's `element`, and a function to `select` a key or folder.
 * @type {(signal: AbortSignal) => { element: HTMLElement, select: (path: Bytes | null, isFolder: boolean) => void }}
 */
export function keyTree(signal) {
  const element = /** @type {Tree} */ (h("div.tree", { role: "tree", "aria-label": "Keys", onclick, onkeydown, onfocusin }));
  /** The open folders by path. */
  const open = new Map();
  /** The counts of the folders that are too large to be counted in a listing, and the paths that need counting. */
  const [counts, uncounted] = [new Map(), new Set([""])];
  /** The visible rows. Their ids are their links, so that a key and a folder with the same path differ. */
  let rows = [];
  let [selected, focusedId, mustScroll] = [null, null, false];

  // Loading

  /** Loads as many pages of a folder as the user has asked for. With `isMore`, it keeps those that it has. */
  async function load(folder, isMore = false) {
    const attempt = ++folder.attempt;
    let [entries, next] = isMore ? [folder.entries, folder.next] : [[], ""];
    try {
      for (let left = isMore ? 1 : folder.pages; left > 0 && next !== null; left--) {
        const page = await get("tree", { prefix: folder.path, from: next }, signal);
        entries = entries.concat(page.entries.map((it) => ({ path: folder.path + atob(it.name), folder: it.folder })));
        next = page.next && atob(page.next);
      }
      if (attempt !== folder.attempt) return;
      Object.assign(folder, { entries, next, message: null });
      for (const { path, folder } of entries) {
        if (folder?.is_capped === false) counts.delete(path);
        else if (folder && !counts.has(path)) uncounted.add(path);
      }
    } catch (error) {
      folder.message = error.message;
    }
    render();
    if (uncounted.size) count();
  }

  /** Counts large folders one at a time. The first counts are prompt; recounts after changes are rationed. */
  const count = throttled(signal, () => countAll(uncounted), 0);
  const outdated = new Set();
  const recount = throttled(signal, () => countAll(outdated), 10);

  async function countAll(paths) {
    const batch = [...paths];
    paths.clear();
    for (const path of batch) {
      if (!rows.some((row) => row.isFolder && row.path === path)) {
        counts.delete(path);
        continue;
      }
      try {
        counts.set(path, await get("count", { prefix: path }, signal));
        uncounted.delete(path);
        render();
      } catch {
        // The rows fall back to their lower bounds, and the next change tries again.
        for (const rest of batch.slice(batch.indexOf(path))) counts.set(rest, null);
        return render();
      }
    }
  }

  const stale = new Set();
  const reload = throttled(signal, async () => {
    const folders = [...stale];
    stale.clear();
    for (const folder of folders) if (open.get(folder.path) === folder) await load(folder);
  });

  onChanges(signal, (someChange) => {
    const isAffected = (path) => someChange(({ key, kind }) => kind !== "updated" && key.startsWith(path));
    for (const folder of open.values()) if (isAffected(folder.path)) stale.add(folder);
    for (const path of ["", ...counts.keys()]) if (isAffected(path)) outdated.add(path);
    if (stale.size) reload();
    if (outdated.size) recount();
  });

  function setOpen(path, isOpen) {
    if (isOpen && !open.has(path)) {
      open.set(path, { path, entries: [], next: null, pages: 1, attempt: 0, message: "Loading…" });
      load(open.get(path));
    } else if (!isOpen && path) {
      for (const inner of open.keys()) if (inner.startsWith(path)) open.delete(inner);
    }
  }

  // Rendering

  const rowOf = (path, isFolder, parent, total) => ({
    id: href(isFolder ? "keys" : "key", path),
    depth: parent ? parent.depth + 1 : 0,
    ...{ path, isFolder, parent, total },
  });

  /** Appends a row, and the rows below it. */
  function flatten(row) {
    rows.push(row);
    const folder = row.isFolder && open.get(row.path);
    if (!folder) return;
    for (const entry of folder.entries) flatten(rowOf(entry.path, Boolean(entry.folder), row, entry.folder));
    const extra = (suffix, fields) => rows.push({ id: `${row.id} ${suffix}`, depth: row.depth + 1, parent: row, ...fields });
    if (folder.message) extra("message", { label: folder.message });
    if (folder.next === null) return;
    extra("more", { label: "Show more…", more: folder });
    // The selection may lie far beyond the pages that are loaded.
    const rest = selected?.path.startsWith(row.path) ? selected.path.slice(row.path.length) : "";
    const name = /^[^/]*\/?/.exec(rest)[0];
    const isFolder = name.endsWith("/");
    if (name >= folder.next && (isFolder || !selected.isFolder)) flatten(rowOf(row.path + name, isFolder, row));
  }

  function rowElement(row, tabStop) {
    const { id, path, depth, isFolder, parent } = row;
    const attributes = { role: "treeitem", "aria-level": depth + 1, tabindex: id === tabStop ? 0 : -1 };
    if (id === tabStop) attributes["data-shortcut"] = "t";
    const indent = Array.from({ length: Math.max(depth - 1, 0) }, () => h("span.indent"));
    if (row.label) return h(`a.${row.more ? "more" : "quiet"}`, attributes, indent, h("span.toggle"), h("span.label", row.label));
    const name = parent && path.slice(parent.path.length);
    const total = counts.get(path) ?? row.total;
    Object.assign(attributes, { href: id, title: display(path) || null, "aria-selected": String(id === selected?.id) });
    if (isFolder) attributes["aria-expanded"] = String(open.has(path));
    return h(
      parent ? "a" : "a.root",
      attributes,
      indent,
      parent && [h("span.toggle", isFolder && icon("chevron")), icon(isFolder ? "folder" : "key")],
      parent ? h("span.label.mono", name ? elided(name) : h("i", "(this prefix)")) : h("span.label", rootLabel()),
      isFolder && total && h("span.count", cappedCount(total)),
    );
  }

  const rootLabel = () => (session.may_read_all ? "All keys" : "Keys you may read");

  function render() {
    if (signal.aborted) return;
    const hadFocus = element.contains(document.activeElement);
    rows = [];
    flatten(rowOf("", true, null));
    const indexOf = (id) => rows.findIndex((row) => row.id === id);
    const tabStop = [focusedId, selected?.id].find((id) => indexOf(id) >= 0) ?? rows[0].id;
    morph(element, rows.map((row) => rowElement(row, tabStop)));
    if (hadFocus) element.children[indexOf(tabStop)].focus({ preventScroll: true });
    if (mustScroll && indexOf(selected.id) >= 0) {
      mustScroll = false;
      element.children[indexOf(selected.id)].scrollIntoView({ block: "nearest" });
    }
  }

  // Interaction

  const indexAt = (event) => Array.prototype.indexOf.call(element.children, event.target.closest("[role=treeitem]"));

  function onfocusin(event) {
    const row = rows[indexAt(event)];
    if (!row || row.id === focusedId) return;
    focusedId = row.id;
    for (const child of element.children) {
      const isFocused = child === event.target;
      child.tabIndex = isFocused ? 0 : -1;
      if (isFocused) child.dataset.shortcut = "t";
      else delete child.dataset.shortcut;
    }
  }

  function onclick(event) {
    const row = rows[indexAt(event)];
    if (row?.more) {
      // The focus stays near the new rows.
      focusedId = rows[indexAt(event) - 1].id;
      row.more.pages++;
      load(row.more, true);
    } else if (row?.isFolder && (event.target.closest(".toggle") || row.id === location.hash)) {
      event.preventDefault();
      setOpen(row.path, !open.has(row.path));
      render();
    }
  }

  function onkeydown(event) {
    const index = indexAt(event);
    const row = rows[index];
    if (!row || event.altKey || event.ctrlKey || event.metaKey) return;
    const isOpen = row.isFolder && open.has(row.path);
    const focus = (index) => element.children[index]?.focus();
    const toggle = () => (setOpen(row.path, !isOpen), render());
    const action = {
      ArrowDown: () => focus(index + 1),
      ArrowUp: () => focus(index - 1),
      Home: () => focus(0),
      End: () => focus(rows.length - 1),
      ArrowRight: () => row.isFolder && (isOpen ? focus(index + 1) : toggle()),
      ArrowLeft: () => (isOpen ? toggle() : focus(rows.indexOf(row.parent))),
      Enter: () => event.target.click(),
    }[event.key];
    if (!action) return;
    event.preventDefault();
    action();
  }

  /** Highlights a key or folder, and opens the folders that lead to it. A null path clears the selection. */
  function select(path, isFolder) {
    selected = path === null ? null : rowOf(path, isFolder);
    [focusedId, mustScroll] = [null, selected !== null];
    for (const folder of ["", ...foldersOf(path ?? "").slice(0, REVEALED_MAX)]) setOpen(folder, true);
    render();
  }

  return { element, select };
}
