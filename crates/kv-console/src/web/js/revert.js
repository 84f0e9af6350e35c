// Brings back old values, of a key or of a folder. The node plans the writes.

import { editKeys, get } from "./api.js";
import { submitButton, toast } from "./dialog.js";
import { diffView } from "./diff_view.js";
import { fill, h } from "./dom.js";
import { localTime, number, plural } from "./format.js";
import { announce } from "./live.js";
import { previewed } from "./previewed.js";
import { badge, bytesText, icon, notice, prefixText } from "./widgets.js";

const TONES = { create: "good", update: "info", delete: "bad" };
const KINDS = { create: "created", update: "updated", delete: "deleted" };

/** What a revert does only on request, by the parameter that requests it. */
const CHOICES = {
  permanent: "Restore values whose lease has ended. They will never expire.",
  owned: "Also revert keys that belong to another lease now.",
  partial: "Undo only a part, even if that leaves values that never existed together.",
};

/**
 * Gives a key the value that it had at a revision.
 * @type {(key: Bytes, revision: number) => Promise<boolean>}
 */
export const revertKey = (key, revision) =>
  revert({ title: `Revert to revision ${number(revision)}?`, action: submitButton("Revert") }, { key }, () => ({ after: revision }));

/**
 * Undoes the changes of the revisions from `first` to `last`.
 * @type {(prefix: Bytes, first: number, last: number) => Promise<boolean>}
 */
export function undoChanges(prefix, first, last) {
  const title = first === last ? `Undo revision ${number(first)}?` : `Undo revisions ${number(first)} to ${number(last)}?`;
  return revert({ title, action: submitButton("Undo") }, { prefix }, () => ({ after: first - 1, upto: last }));
}

/** @type {(prefix: Bytes) => Promise<boolean>} */
export function revertFolder(prefix) {
  const time = h("input", { type: "datetime-local", step: 1, max: localTime(Date.now()).replace(" ", "T") });
  const options = prefix
    ? { title: "Revert this folder", action: submitButton("Revert") }
    : { title: "Revert the whole store", action: submitButton("Revert all keys", "danger") };
  const period = () => (time.value ? { unix_ms: Math.max(0, new Date(time.value).getTime()) } : null);
  return revert({ ...options, above: h("label.field", "To its state just before", time) }, { prefix }, period);
}

/**
 * Previews and undoes the changes to a key or a prefix in a period, which is null while the user has not chosen one.
 * @param {{ title: string, action: HTMLButtonElement, above?: Child }} options
 * @param {{ key?: Bytes, prefix?: Bytes }} selection
 * @param {() => import("./api.js").Query | null} period
 */
function revert(options, { key, prefix }, period) {
  const choices = Object.entries(CHOICES).map(([name, text]) => {
    const box = h("input", { type: "checkbox", name });
    return { name, box, label: h("label.choice", { hidden: true }, box, text) };
  });
  const subject = key === undefined ? prefixText(prefix) : bytesText(key);

  return previewed({ ...options, subject, effect: "reverted", below: choices.map((it) => it.label) }, async (signal) => {
    if (!period()) return { content: null };
    const chosen = Object.fromEntries(choices.filter(({ box }) => box.checked).map(({ name }) => [name, "yes"]));
    const parameters = { key, prefix, all: prefix === "" ? "yes" : null, ...chosen };
    const plan = await get("undo", { ...parameters, ...period() }, signal);
    const { after, upto, revision, steps } = plan;
    const isOffered = { permanent: plan.expired > 0, owned: plan.owned > 0, partial: plan.split !== null };
    for (const { name, box, label } of choices) {
      label.hidden = !isOffered[name];
      box.checked &&= isOffered[name];
    }

    async function run(signal) {
      if (!(await editKeys("POST", "undo", { ...parameters, after, upto, revision, steps: steps.length }, signal))) return false;
      announce(steps.map(({ key, action }) => ({ key: atob(key), kind: KINDS[action] })));
      toast("Reverted ", key === undefined ? plural(steps.length, "key") : h("span.mono", bytesText(key)));
      return true;
    }
    const isAllowed = steps.length > 0 && (plan.split === null || "partial" in chosen);
    return { content: await describe(plan, chosen, signal), run: isAllowed ? run : null };
  });
}

/** @type {(plan: Api.Routes["undo"], chosen: Record<string, string>, signal: AbortSignal) => Promise<Child>} */
async function describe({ after, revision, steps, changed_later, expired, owned, locks, split }, chosen, signal) {
  const difference = (key) => diffView(atob(key), { old: revision, new: after }, { signal });
  const onlyDifference = steps.length === 1 && (await difference(steps[0].key));
  function entry({ key, action, lease }) {
    const body = h("div.body", onlyDifference);
    async function ontoggle() {
      if (!body.hasChildNodes()) fill(body, await difference(key));
    }
    const name = [h("span.mono", bytesText(atob(key))), lease && badge("neutral", "with its lease")];
    return h("details", { ontoggle, open: steps.length === 1 }, h("summary", icon("chevron"), badge(`kind.${TONES[action]}`, action), name), body);
  }
  const skipping = (count, reason) => count > 0 && h("p.warn", `Skipping ${plural(count, "key")} ${reason}.`);
  return [
    h("p", steps.length ? `${plural(steps.length, "key")} will return to revision ${number(after)}.` : "No key will change."),
    skipping(changed_later, "with a later change"),
    !chosen.permanent && skipping(expired, "whose lease has ended"),
    !chosen.owned && skipping(owned, "held by another lease"),
    skipping(locks, "of a lock"),
    h("div.history.steps", steps.map(entry)),
    split && notice("warn", describeSplit(split)),
  ];
}

/** @type {(split: Api.Routes["undo"]["split"]) => Child} */
function describeSplit({ revision, key }) {
  if (!key) return "This may undo only a part of a transaction: there are too many changes for the console to check. kvctl revert checks them all.";
  return [
    `This undoes only a part of a transaction: revision ${number(revision)} also changed `,
    h("span.mono", bytesText(atob(key))),
    ", which stays as it is. To undo all of it, use the Changes tab of a folder that has all its keys, and include their later changes.",
  ];
}
