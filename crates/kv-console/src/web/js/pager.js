// A list that is loaded page by page.

import { fill, h } from "./dom.js";
import { button, notice } from "./widgets.js";

/**
 * Loads the first page, and returns the `footer` to place below the list, and functions to `refresh` the list
 * after a change, and to `restart` it with other parameters.
 *
 * - `load(from)` resolves to `{ items, next }`, and `show(items, page)` renders all items so far.
 * - The node limits its work per request, so a page may be short. One click makes up to `requests` of them, until
 *   there are `enough` new items.
 * - `isInUse` returns true while a refresh would disturb the user, who then gets a button for it.
 *
 * @template {{ items: unknown[], next: Bytes | number | null }} Loaded
 * @param {AbortSignal} signal
 * @param {object} options
 * @param {(from: Bytes | number | null) => Promise<Loaded>} options.load
 * @param {(items: Loaded["items"], page: Loaded) => void} options.show
 * @param {string} [options.moreLabel]
 * @param {number} [options.enough]
 * @param {number} [options.requests]
 * @param {() => boolean} [options.isInUse]
 * @returns {{ footer: HTMLElement, refresh: () => Promise<void>, restart: () => Promise<void> }}
 */
export function pager(signal, { load, show, moreLabel = "Show more", enough = 1, requests = 1, isInUse = () => false }) {
  const restart = () => extend([], null);
  const moreButton = button(moreLabel, () => loading || extend(items, next));
  const staleButton = button("Show the latest changes", restart, { style: "stale" });
  const status = h("div", h("p.loading", "Loading…"));
  let [items, next, clicks] = [[], null, 0];
  /** The load in progress. A newer one supersedes it. */
  let loading = null;
  moreButton.hidden = true;

  async function extend(kept, from) {
    /** @type {PromiseWithResolvers<void>} */
    const { promise, resolve } = Promise.withResolvers();
    loading = promise;
    clicks = from === null ? 0 : clicks + 1;
    if (from === null) staleButton.hidden = true;
    moreButton.ariaBusy = "true";
    try {
      let all = kept;
      for (let left = requests; left > 0; left--) {
        const page = await load(from);
        if (loading !== promise) break;
        items = all = all.concat(page.items);
        next = from = page.next;
        show(items, page);
        fill(status);
        if (next === null || all.length - kept.length >= enough) break;
      }
    } catch (error) {
      if (!signal.aborted) fill(status, notice("bad", error.message));
    }
    if (loading === promise) loading = null;
    moreButton.ariaBusy = null;
    moreButton.hidden = next === null;
    resolve();
  }

  async function refresh() {
    await loading;
    if (clicks > 0 || isInUse()) staleButton.hidden = false;
    else await restart();
  }

  restart();
  return { footer: h("div.pager", status, moreButton, staleButton), refresh, restart };
}
