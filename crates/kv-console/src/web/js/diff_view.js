// Shows the difference between two versions of a key. The node compares them, with the code that kvctl uses.

import { getDiff } from "./api.js";
import { h } from "./dom.js";
import { button, notice } from "./widgets.js";

const TAGS = { removed: "del", added: "ins", context: "span" };

/**
 * Resolves to the difference, or to a notice if it cannot be loaded.
 * @type {(key: Bytes, versions: Api.Versions, options?: { showsSecrets?: boolean, signal?: AbortSignal }) => Promise<HTMLElement>}
 */
export async function diffView(key, versions, { showsSecrets = false, signal } = {}) {
  let view;
  const reload = (label, options) => button(label, async () => view.replaceWith(await diffView(key, versions, options)), { style: "plain" });
  try {
    const { rows, has_secrets } = await getDiff(key, versions, showsSecrets, signal);
    const reveal = reload("Show secrets", { showsSecrets: true });
    const mask = has_secrets && !showsSecrets && h("div.gap", "The data of this Secret is masked. ", reveal);
    view = h("div.diff", { tabindex: 0, role: "group", "aria-label": "Difference" }, rows.map(rowView), mask);
  } catch (error) {
    view = notice("bad", `The difference cannot be shown: ${error.message} `, reload("Try again", { showsSecrets }));
  }
  return view;
}

/** @type {(row: Api.DiffRow) => HTMLElement} */
function rowView(row) {
  if (row.kind === "note") return h("div.gap", row.content);
  const { label, parts: [before, changed, after] } = row.content;
  return h(`${TAGS[row.kind]}.line`, label && h("span.place", `${label}: `), before, changed && h("mark", changed), after);
}
