// The history of a key. Each change expands to its diff, and can be reverted to.

import { get } from "./api.js";
import { diffView } from "./diff_view.js";
import { fill, h } from "./dom.js";
import { number, size } from "./format.js";
import { pager } from "./pager.js";
import { revertKey } from "./revert.js";
import { button, icon, kindBadge, stampText } from "./widgets.js";

const OPENED_BYTES_MAX = 256 << 10;

/** @type {(signal: AbortSignal, key: Bytes, mayWrite: boolean) => HTMLElement} */
export function keyHistory(signal, key, mayWrite) {
  const [list, end] = [h("div.history"), h("div")];
  /** The entries that are shown, by revision. They are kept, so that an open diff stays open. */
  let entries = new Map();

  function entry(change, oldest) {
    const { revision, kind, stamp } = change;
    const body = h("div.body");
    async function ontoggle() {
      if (!element.open || body.hasChildNodes()) return;
      fill(body, h("p.loading", "Loading…"));
      fill(body, await details(change, oldest));
    }
    const summary = h(
      "summary",
      icon("chevron"),
      kindBadge(kind),
      h("span.when", stampText(stamp)),
      h("span.quiet", change.size !== null && `${size(change.size)} · `, `revision ${number(revision)}`),
    );
    const element = h("details", { ontoggle }, summary, body);
    return element;
  }

  async function details({ revision, kind }, oldest) {
    // A version that is older than the history can still be read at the history's first revision.
    const readable = Math.max(revision, oldest);
    const hasPrevious = kind !== "created" && revision > oldest;
    const revert = (label, to, style) => button(label, () => revertTo(to), { style, symbol: "undo" });
    return [
      kind !== "created" && !hasPrevious && h("p.quiet", "The previous value has been compacted."),
      (hasPrevious || kind !== "deleted") && (await diffView(key, { old: hasPrevious ? revision - 1 : null, new: readable })),
      mayWrite &&
        h(
          "div.actions",
          hasPrevious && revert(kind === "deleted" ? "Restore the deleted value" : "Revert to before this change", revision - 1),
          kind !== "deleted" && revert("Revert to this version", readable, "to-version"),
        ),
    ];
  }

  async function revertTo(revision) {
    if (!(await revertKey(key, revision))) return;
    for (const element of entries.values()) element.open = false;
    pages.restart();
  }

  const pages = pager(signal, {
    list: h("div", list, end),
    isAffected: (change) => change.key === key,
    async load(from) {
      const page = await get("history", { key, from }, signal);
      return { ...page, items: page.revisions };
    },
    show(changes, page) {
      const previous = entries;
      entries = new Map(changes.map((it) => [it.revision, previous.get(it.revision) ?? entry(it, page.oldest)]));
      const [newest] = entries.values();
      const [wasNewest] = previous.values();
      if (newest !== wasNewest) {
        if (wasNewest && !wasNewest.querySelector(".body :focus")) wasNewest.open = false;
        // The diff of a new key would repeat its value, and that of a large one is slow to load.
        if (newest) newest.open = changes[0].kind !== "created" && changes[0].size < OPENED_BYTES_MAX;
      }
      const focused = /** @type {HTMLElement} */ (document.activeElement);
      fill(list, [...entries.values()]);
      if (list.contains(focused)) focused.focus({ preventScroll: true });
      fill(end, historyEnd(changes, page));
    },
    moreLabel: "Look for older changes",
    requests: 4,
    // On a busy key, the entry that the user is reading would scroll away.
    isInUse: () => list.querySelector("details + details[open]") !== null,
  });

  return h("section", h("h2", { tabindex: -1, "data-shortcut": "h" }, "History"), pages.element);
}

/**
 * Explains why a list of changes ends where it does.
 * @type {(changes: unknown[], page: Api.History<unknown>) => HTMLElement | null}
 */
export function historyEnd(changes, { next, oldest }) {
  if (next !== null) return changes.length ? null : h("p.end", `No changes since revision ${number(next)}.`);
  if (oldest > 1) return h("p.end", `The history before revision ${number(oldest)} has been compacted.`);
  return changes.length ? null : h("p.end", "No changes.");
}
