// Undoes changes to a folder, and reverts, exports or deletes it, after showing what will happen.

import { editKeys, get } from "./api.js";
import { display } from "./bytes.js";
import { openDialog, submitButton, toast } from "./dialog.js";
import { diffView } from "./diff_view.js";
import { fill, h, saveFile } from "./dom.js";
import { cappedCount, localTime, number, plural } from "./format.js";
import { announce } from "./live.js";
import { badge, bytesText, icon, notice } from "./widgets.js";

/** The number of keys that a preview of a whole folder names. */
const NAMED_MAX = 10;
/** The browser holds an export in memory. */
const EXPORT_BYTES_MAX = 256 << 20;
const TONES = { create: "good", update: "info", delete: "bad" };

/**
 * Shows the preview that `load` returns, and on confirmation calls its `run`, which is null if there is nothing to do. If `run`
 * resolves to false, the keys have changed, and the preview is loaded again. A change of `input` also reloads it.
 * @param {{ title: string, prefix: Bytes, action: HTMLButtonElement, input?: HTMLElement }} options
 * @param {() => Promise<{ content: Child, run: (() => Promise<boolean>) | null }>} load
 * @returns {Promise<boolean>}
 */
function previewed({ title, prefix, action, input }, load) {
  const preview = h("div");
  let [run, attempts] = [null, 0];
  async function refresh(warning) {
    const attempt = ++attempts;
    [run, action.disabled] = [null, true];
    fill(preview, h("p.loading", "Loading…"));
    const loaded = await load().catch((error) => ({ content: notice("bad", error.message), run: null }));
    if (attempt !== attempts) return;
    [run, action.disabled] = [loaded.run, !loaded.run];
    fill(preview, warning, loaded.content);
  }
  async function submit() {
    if (!run) return false;
    if (await run()) return true;
    await refresh(notice("warn", "Keys have changed in the meantime. Check the new preview."));
    return false;
  }
  input?.addEventListener("change", () => refresh());
  refresh();
  const subject = h("p.mono.subject", prefix ? bytesText(prefix) : "All keys");
  return openDialog({ title, body: [subject, input, preview], action, style: "medium", submit });
}

/** Loads the preview of undoing a period. Each key expands to its diff. */
async function undoPreview(prefix, period) {
  const { after, upto, revision, steps, changed_later, leased } = await get("undo", { prefix, ...period });
  function entry({ key: encoded, action }) {
    const [key, body] = [atob(encoded), h("div.body")];
    async function ontoggle() {
      if (!body.hasChildNodes()) fill(body, await diffView(key, { old: revision, new: after }));
    }
    const summary = h("summary", icon("chevron"), badge(`kind.${TONES[action]}`, action), h("span.mono", bytesText(key)));
    return h("details", { ontoggle, open: steps.length === 1 }, summary, body);
  }
  const content = [
    h("p", steps.length ? `${plural(steps.length, "key")} will return to revision ${number(after)}.` : "There is nothing to undo."),
    changed_later > 0 && h("p.quiet", `Keeping ${plural(changed_later, "key")} with a later change.`),
    leased > 0 && h("p.quiet", `Skipping ${plural(leased, "key")} with a lease; kvctl revert handles leases.`),
    h("div.history.steps", steps.map(entry)),
  ];
  async function run() {
    if (!(await editKeys("POST", "undo", { prefix, after, upto, revision }))) return false;
    announce();
    toast(`Reverted ${plural(steps.length, "key")}`);
    return true;
  }
  return { content, run: steps.length ? run : null };
}

/**
 * Undoes the changes of the revisions from `first` to `last`.
 * @type {(prefix: Bytes, first: number, last: number) => Promise<boolean>}
 */
export function undoChanges(prefix, first, last) {
  const title = first === last ? `Undo revision ${number(first)}?` : `Undo revisions ${number(first)} to ${number(last)}?`;
  return previewed({ title, prefix, action: submitButton("Undo") }, () => undoPreview(prefix, { after: first - 1, upto: last }));
}

/** @type {(prefix: Bytes) => Promise<boolean>} */
export function revertFolder(prefix) {
  const time = h("input", { type: "datetime-local", step: 1, max: localTime(Date.now()).replace(" ", "T") });
  const options = { title: "Revert this folder", prefix, action: submitButton("Revert"), input: h("label.field", "To its state just before", time) };
  return previewed(options, async () =>
    time.value ? undoPreview(prefix, { unix_ms: Math.max(0, new Date(time.value).getTime()) }) : { content: null, run: null },
  );
}

/** Describes the keys of a folder, and returns the revision of their count, or null if there are none. */
async function describe(prefix, consequence) {
  const total = await get("count", { prefix });
  if (!total.count) return { content: h("p", "There are no keys."), revision: null };
  const named = (await get("keys", { prefix })).keys.slice(0, NAMED_MAX);
  const content = [
    total.is_stale && notice("warn", "This node has no leader, so its copy may be stale."),
    h("p", `${cappedCount(total)} ${total.count === 1 ? "key" : "keys"} will be ${consequence}`),
    h("div.steps", named.map(({ key }) => h("div.mono", bytesText(atob(key)))), total.count > named.length && "…"),
  ];
  return { content, revision: total.revision };
}

/** @type {(prefix: Bytes) => Promise<boolean>} */
export const deleteFolder = (prefix) =>
  previewed({ title: "Delete this folder?", prefix, action: submitButton("Delete", "danger") }, async () => {
    const { content, revision } = await describe(prefix, "deleted. Until the history is compacted, kvctl revert can undo that; so can Undo, for up to 1,000 keys without a lease.");
    async function run() {
      if (!(await editKeys("DELETE", "keys", { prefix, revision }))) return false;
      announce();
      toast("Deleted ", h("span.mono", bytesText(prefix)));
      return true;
    }
    return { content, run: revision ? run : null };
  });

/** @type {(prefix: Bytes) => Promise<boolean>} */
export const exportFolder = (prefix) =>
  previewed({ title: "Export this folder", prefix, action: submitButton("Download") }, async () => {
    const { content, revision } = await describe(prefix, "saved for kvctl import, with their values unmasked.");
    async function run() {
      let [file, from] = [new Blob(), ""];
      while (from !== null) {
        const { lines, next } = await get("export", { prefix, from, revision });
        [file, from] = [new Blob([file, lines]), next && atob(next)];
        if (file.size > EXPORT_BYTES_MAX) throw new Error("This folder is too large for the browser. Use kvctl export.");
      }
      saveFile(file, `${display(prefix).split("/").findLast(Boolean) ?? "keys"}.jsonl`);
      return true;
    }
    return { content, run: revision ? run : null };
  });
