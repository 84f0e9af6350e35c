// Deletes and reverts a key, after showing what will change.

import { compareAndSwap, getKey } from "./api.js";
import { openDialog, submitButton, toast } from "./dialog.js";
import { diffView } from "./diff_view.js";
import { fill, h } from "./dom.js";
import { number } from "./format.js";
import { announce } from "./live.js";
import { bytesText, notice } from "./widgets.js";

/** @type {(key: Bytes) => Promise<boolean | void>} */
export const deleteKey = (key) =>
  replace(key, null, { title: "Delete this key?", action: submitButton("Delete", "danger"), done: "Deleted" });

/**
 * Gives a key the value that it had at a revision.
 * @type {(key: Bytes, revision: number) => Promise<boolean | void>}
 */
export const revertKey = (key, revision) =>
  replace(key, revision, {
    title: `Revert to revision ${number(revision)}?`,
    action: submitButton("Revert"),
    done: "Reverted",
  });

/** Asks before it replaces the current value with the one at `revision` (null: deletes the key), and resolves to whether it did. */
async function replace(key, revision, { title, action, done }) {
  let seen, target;
  try {
    [{ item: seen }, { item: target }] = await Promise.all([getKey(key), revision === null ? { item: null } : getKey(key, revision)]);
  } catch (error) {
    return toast(error.message);
  }
  const value = target?.value ?? null;
  if ((seen?.value ?? null) === value) return toast(seen ? "The key already has this value" : "The key does not exist");

  const preview = h("div");
  async function show(warning) {
    const losesLease = target?.lease && target.lease !== seen?.lease;
    const lease = seen?.lease ? "The key keeps its current lease." : "The key will have no lease, and will not expire.";
    // If the key is newer than `seen` by now, the write is refused.
    const difference = await diffView(key, { old: "now", new: revision });
    fill(preview, warning, difference, losesLease && h("p.quiet", `This version had a lease. ${lease}`));
  }
  async function submit() {
    const { isDone, current } = await compareAndSwap(key, seen, value);
    if (isDone) return true;
    seen = current;
    await show(notice("warn", "The key has changed in the meantime, so nothing was written. Check the new difference."));
    return false;
  }
  await show();
  const body = [h("p.mono.subject", bytesText(key)), preview];
  if (!(await openDialog({ title, body, action, style: "medium", submit }))) return false;
  announce([{ key, kind: value === null ? "deleted" : seen ? "updated" : "created" }]);
  toast(`${done} `, h("span.mono", bytesText(key)));
  return true;
}
