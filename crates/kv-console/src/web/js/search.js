// The results of a search for keys that contain a text.

import { get } from "./api.js";
import { toText } from "./bytes.js";
import { h, morph } from "./dom.js";
import { plural } from "./format.js";
import { pager } from "./pager.js";
import { href } from "./routes.js";
import { bytesText, emptyState, keyLink, table } from "./widgets.js";

/** A search that has examined more keys is too costly to repeat after every change. */
const REPEATED_KEYS_MAX = 50_000;

const fold = (bytes) => (toText(bytes) ?? bytes).toLowerCase();

/** @type {Page} */
export function searchPage(signal, text) {
  const [list, progress] = [h("div"), h("p.quiet", { role: "status" })];
  let searched = 0;
  const pages = pager(signal, {
    list,
    isAffected: ({ key, kind }) => kind !== "updated" && fold(key).includes(fold(text)),
    async load(from) {
      const page = await get("search", { text, from }, signal);
      searched = (from === null ? 0 : searched) + page.searched;
      return { items: page.keys.map((key) => atob(key)), next: page.next && atob(page.next) };
    },
    show(keys, { next }) {
      progress.textContent = `${plural(keys.length, "result")} in ${next ? "the first " : ""}${plural(searched, "key")}`;
      const empty = !next && emptyState("search", "No key contains this text", "The search covers key names, not values.");
      morph(list, keys.length ? table(["Key"], keys.map((key) => [keyLink(key)])) : empty);
    },
    moreLabel: "Continue the search",
    enough: 50,
    requests: 40,
    isInUse: () => searched > REPEATED_KEYS_MAX,
  });
  return h(
    "div.page",
    h(
      "header.heading",
      h("div", h("h1", "Keys that contain ", h("span.mono", bytesText(text))), progress),
      h("a", { href: href("keys", text) }, "List as a prefix"),
    ),
    pages.element,
  );
}
