// The results of a search for keys that contain a text.

import { get } from "./api.js";
import { h, morph } from "./dom.js";
import { plural } from "./format.js";
import { pager } from "./pager.js";
import { href } from "./routes.js";
import { bytesText, emptyState, keyLink, table } from "./widgets.js";

/** @type {Page} */
export function searchPage(signal, text) {
  const [list, progress] = [h("div"), h("p.quiet", { role: "status" })];
  let searched = 0;
  const pages = pager(signal, {
    async load(from) {
      const page = await get("search", { text, from }, signal);
      searched += page.searched;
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
  });
  return h(
    "div.page",
    h(
      "header.heading",
      h("div", h("h1", "Keys that contain ", h("span.mono", bytesText(text))), progress),
      h("a", { href: href("keys", text) }, "List as a prefix"),
    ),
    list,
    pages.footer,
  );
}
