// Deletes a key, and deletes or exports a folder, after showing what will happen.

import { compareAndSwap, editKeys, get, getKey } from "./api.js";
import { display } from "./bytes.js";
import { submitButton, toast } from "./dialog.js";
import { diffView } from "./diff_view.js";
import { h, saveFile } from "./dom.js";
import { cappedCount, plural } from "./format.js";
import { announce } from "./live.js";
import { previewed } from "./previewed.js";
import { bytesText, notice, prefixText } from "./widgets.js";

/** The number of keys that a preview of a whole folder names. */
const NAMED_MAX = 10;
/** The browser holds an export in memory. */
const EXPORT_BYTES_MAX = 256 << 20;

/** @type {(key: Bytes) => Promise<boolean>} */
export const deleteKey = (key) =>
  previewed({ title: "Delete this key?", subject: bytesText(key), action: submitButton("Delete", "danger"), effect: "deleted" }, async (signal) => {
    const { item } = await getKey(key, null, signal);
    if (!item) return { content: h("p", "The key does not exist.") };
    async function run(signal) {
      const { isWritten, current } = await compareAndSwap(key, item, null, signal);
      if (current) return false;
      announce([{ key, kind: "deleted" }]);
      toast(isWritten ? "Deleted " : "Already gone: ", h("span.mono", bytesText(key)));
      return true;
    }
    // If the key is newer than `item` by now, the delete is refused.
    return { content: await diffView(key, { old: "now" }, { signal }), run };
  });

/**
 * Describes the keys of a folder. Returns the revision of their count, which is null if there are none.
 * @type {(prefix: Bytes, signal: AbortSignal, explain: (total: Api.Routes["count"]) => Child | Promise<Child>) => Promise<{ content: Child, revision: number | null }>}
 */
async function describe(prefix, signal, explain) {
  const total = await get("count", { prefix }, signal);
  if (!total.count) return { content: h("p", "There are no keys."), revision: null };
  const [{ keys }, explanation] = await Promise.all([get("keys", { prefix }, signal), explain(total)]);
  const named = keys.slice(0, NAMED_MAX);
  const content = [
    total.is_stale && notice("warn", "This node has no leader, so its copy may be stale."),
    h("p", explanation),
    h("div.steps", named.map(({ key }) => h("div.mono", bytesText(atob(key)))), total.count > named.length && "…"),
  ];
  return { content, revision: total.revision };
}

/** @type {(total: Api.Count) => string} */
const keyCount = (total) => `${cappedCount(total)} ${total.count === 1 ? "key" : "keys"}`;

/** @type {(prefix: Bytes) => Promise<boolean>} */
export const deleteFolder = (prefix) =>
  previewed({ title: "Delete this folder?", subject: prefixText(prefix), action: submitButton("Delete", "danger"), effect: "deleted" }, async (signal) => {
    const explain = (total) => `${keyCount(total)} will be deleted. Until the history is compacted, kvctl revert can undo that; so can Undo, for up to 1,000 keys.`;
    const { content, revision } = await describe(prefix, signal, explain);
    async function run(signal) {
      if (!(await editKeys("DELETE", "keys", { prefix, revision }, signal))) return false;
      announce();
      toast("Deleted ", h("span.mono", bytesText(prefix)));
      return true;
    }
    return { content, run: revision ? run : null };
  });

/** @type {(prefix: Bytes) => Promise<boolean>} */
export const exportFolder = (prefix) =>
  previewed({ title: prefix ? "Export this folder" : "Export all keys", subject: prefixText(prefix), action: submitButton("Download") }, async (signal) => {
    async function explain(total) {
      const { count, is_capped } = await get("leased", { prefix, revision: total.revision }, signal);
      const saved = (keys) => `${keys} will be saved for kvctl import, with their values unmasked.`;
      const skipped = "with a lease, which kvctl import skips unless you pass --permanent.";
      if (is_capped) return `${saved(`Up to ${keyCount(total)}`)} That number includes the keys ${skipped}`;
      return [saved(plural(total.count - count, "key")), count > 0 && ` The file will also have ${plural(count, "key")} ${skipped}`];
    }
    const { content, revision } = await describe(prefix, signal, explain);
    async function run(signal) {
      let [file, from] = [new Blob(), ""];
      while (from !== null) {
        const { lines, next } = await get("export", { prefix, from, revision }, signal);
        [file, from] = [new Blob([file, lines]), next && atob(next)];
        if (file.size > EXPORT_BYTES_MAX) throw new Error("This folder is too large for the browser. Use kvctl export.");
      }
      saveFile(file, `${display(prefix).split("/").findLast(Boolean) ?? "keys"}.jsonl`);
      return true;
    }
    return { content, run: revision ? run : null };
  });
