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
  replace(key, async () => null, { title: "Delete this key?", action: submitButton("Delete", "danger"), done: "Deleted" });

/**
 * Gives a key the value that it had at a revision.
 * @type {(key: Bytes, revision: number) => Promise<boolean | void>}
 */
export const revertKey = (key, revision) =>
  replace(key, async () => (await getKey(key, revision)).item, {
    title: `Revert to revision ${number(revision)}?`,
    action: submitButton("Revert"),
    done: "Reverted",
  });

/** Asks before it replaces the current value with that of a target item, and resolves to whether it did. */
async function replace(key, loadTarget, { title, action, done }) {
  let seen, target;
  try {
    [{ item: seen }, target] = await Promise.all([getKey(key), loadTarget()]);
  } catch (error) {
    return toast(error.message);
  }
  const value = target?.value ?? null;
  if ((seen?.value ?? null) === value) return toast(seen ? "The key already has this value" : "The key does not exist");

  const preview = h("div");
  function show(warning) {
    const losesLease = target?.lease && target.lease !== seen?.lease;
    const lease = seen?.lease ? "The key keeps its current lease." : "The key will have no lease, and will not expire.";
    fill(preview, warning, diffView(seen?.value ?? null, value), losesLease && h("p.quiet", `This version had a lease. ${lease}`));
  }
  async function submit() {
    const { isDone, current } = await compareAndSwap(key, seen, value);
    if (isDone) return true;
    seen = current;
    show(notice("warn", "The key has changed in the meantime, so nothing was written. Check the new difference."));
    return false;
  }
  show();
  const body = [h("p.mono.subject", bytesText(key)), preview];
  if (!(await openDialog({ title, body, action, style: "medium", submit }))) return false;
  announce([{ key, kind: value === null ? "deleted" : seen ? "updated" : "created" }]);
  toast(`${done} `, h("span.mono", bytesText(key)));
  return true;
}
