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
  poll(signal, render, (state) => showPolled(content, state, (children) => children));
  return h("div.page", h("header.heading", heading), content);
}

/**
 * Shows the state of a poll. An error replaces the data, and outdated data is dimmed and loses its verdicts.
 * @type {<Data>(element: HTMLElement, state: Polled<Data>, render: (data: Data) => Child) => void}
 */
export function showPolled(element, { data, error, isOutdated = false }, render) {
  element.classList.toggle("outdated", isOutdated);
  if (error) morph(element, notice("bad", h("strong", "The current state is unknown."), " ", error.message));
  else if (!isOutdated) morph(element, render(data));
}
