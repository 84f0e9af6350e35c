// The key browser: the search field and the tree, beside a key, a folder or search results.

import { display, fromText } from "./bytes.js";
import { fill, h } from "./dom.js";
import { changesPage, folderPage, spacePage } from "./folder.js";
import { keyPage } from "./key.js";
import { href, navigate } from "./routes.js";
import { searchPage } from "./search.js";
import { keyTree } from "./tree.js";
import { icon } from "./widgets.js";

const PAGES = { key: keyPage, keys: folderPage, changes: changesPage, space: spacePage, search: searchPage };

/**
 * Returns the browser's `element`, and a function to `show` a route in it.
 * @type {(signal: AbortSignal) => { element: HTMLElement, show: (route: Route) => void }}
 */
export function keyBrowser(signal) {
  const tree = keyTree(signal);
  const input = h("input", {
    type: "search",
    placeholder: "Search keys",
    "aria-label": "Search keys",
    "data-shortcut": "/",
    maxlength: 256,
    autocapitalize: "off",
    spellcheck: "false",
    onkeydown(event) {
      if (event.key !== "ArrowDown" && event.key !== "Escape") return;
      event.preventDefault();
      /** @type {HTMLElement} */ (tree.element.querySelector("[tabindex='0']")).focus();
    },
  });
  function onsubmit(event) {
    event.preventDefault();
    const [name, argument] = [input.value ? "search" : "keys", fromText(input.value)];
    // The browser reports no navigation to the URL that it is at.
    if (location.hash === href(name, argument)) show({ name, argument });
    else navigate(name, argument);
  }
  const search = h("form.search", { role: "search", onsubmit }, icon("search"), input, h("kbd", "/"));
  const content = h("div.content");
  const element = h("div.browser", h("aside", search, tree.element), content);

  let page = new AbortController();
  signal.addEventListener("abort", () => page.abort());

  function show({ name, argument }) {
    if (name === "key" && !argument) name = "keys";
    page.abort();
    page = new AbortController();
    element.dataset.page = name;
    input.value = name === "search" ? display(argument) : "";
    tree.select(name === "search" ? null : argument, name !== "key");
    const hadFocus = document.activeElement === input || content.contains(document.activeElement);
    fill(content, PAGES[name](page.signal, argument)).scrollTo(0, 0);
    // Otherwise a keyboard user who follows a link would start again at the top of the page.
    if (hadFocus) Object.assign(/** @type {HTMLElement} */ (content.firstChild), { tabIndex: -1 }).focus({ preventScroll: true });
  }

  return { element, show };
}
