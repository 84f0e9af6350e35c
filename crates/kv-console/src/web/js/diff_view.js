// Shows the difference between two versions of a key. The node compares them, with the code that kvctl uses.

import { getDiff } from "./api.js";
import { h } from "./dom.js";
import { button, notice } from "./widgets.js";

const TAGS = { removed: "del", added: "ins", context: "span" };

/**
 * Resolves to the difference, or to a notice if it cannot be loaded.
 * @type {(key: Bytes, versions: Api.Versions, showsSecrets?: boolean) => Promise<HTMLElement>}
 */
export async function diffView(key, versions, showsSecrets = false) {
  try {
    const { rows, has_secrets } = await getDiff(key, versions, showsSecrets);
    const reveal = button("Show secrets", async () => view.replaceWith(await diffView(key, versions, true)), { style: "plain" });
    const mask = has_secrets && !showsSecrets && h("div.gap", "The data of this Secret is masked. ", reveal);
    const view = h("div.diff", { tabindex: 0, role: "group", "aria-label": "Difference" }, rows.map(rowView), mask);
    return view;
  } catch (error) {
    return notice("bad", `The difference cannot be shown: ${error.message}`);
  }
}

/** @type {(row: Api.DiffRow) => HTMLElement} */
function rowView(row) {
  if (row.kind === "note") return h("div.gap", row.content);
  const { label, parts: [before, changed, after] } = row.content;
  return h(`${TAGS[row.kind]}.line`, label && h("span.place", `${label}: `), before, changed && h("mark", changed), after);
}
