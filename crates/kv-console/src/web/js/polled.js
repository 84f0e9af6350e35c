// A page that is not about keys, and therefore has to poll.

import { h, morph } from "./dom.js";
import { poll } from "./live.js";
import { notice } from "./widgets.js";

/**
 * Returns a page that shows the result of `render`, and keeps it current.
 * @type {(signal: AbortSignal, heading: HTMLElement, render: () => Promise<Child>) => HTMLElement}
 */
export function polled(signal, heading, render) {
  const content = h("div", h("p.loading", "Loading…"));
  poll(signal, async () => morph(content, await render().catch((error) => notice("bad", error.message))));
  return h("div.page", h("header.heading", heading), content);
}
