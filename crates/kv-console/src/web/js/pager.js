// A list that is loaded page by page, and kept current.

import { fill, h } from "./dom.js";
import { onChanges, throttled } from "./live.js";
import { button, notice } from "./widgets.js";

/**
 * Loads the first page, and returns the `element` that shows `list`, and a function to `restart` it with other parameters.
 *
 * - `load(from)` resolves to `{ items, next }`, and `show(items, page)` renders all items so far into `list`.
 * - The list is refreshed after each change for which `isAffected` holds.
 * - The node limits its work per request, so a page may be short. One click makes up to `requests` of them, until
 *   there are `enough` new items.
 * - `isInUse` returns true while a refresh would disturb the user, who then gets a button for it.
 *
 * @template {{ items: unknown[], next: Bytes | number | null }} Loaded
 * @param {AbortSignal} signal
 * @param {object} options
 * @param {HTMLElement} options.list
 * @param {(change: KeyChange) => boolean} options.isAffected
 * @param {(from: Bytes | number | null) => Promise<Loaded>} options.load
 * @param {(items: Loaded["items"], page: Loaded) => void} options.show
 * @param {string} [options.moreLabel]
 * @param {number} [options.enough]
 * @param {number} [options.requests]
 * @param {() => boolean} [options.isInUse]
 * @returns {{ element: HTMLElement, restart: () => Promise<void> }}
 */
export function pager(signal, { list, isAffected, load, show, moreLabel = "Show more", enough = 1, requests = 1, isInUse = () => false }) {
  const restart = () => extend([], null);
  const moreButton = button(moreLabel, () => loading || extend(items, next));
  const staleButton = button("Show the latest changes", restart, { style: "stale" });
  const [problem, status] = [h("div"), h("div", h("p.loading", "Loading…"))];
  let [items, next, clicks] = [[], null, 0];
  /** The load in progress. A newer one supersedes it. */
  let loading = null;
  moreButton.hidden = true;

  async function extend(kept, from) {
    /** @type {PromiseWithResolvers<void>} */
    const { promise, resolve } = Promise.withResolvers();
    loading = promise;
    const isRestart = from === null;
    clicks = isRestart ? 0 : clicks + 1;
    if (isRestart) staleButton.hidden = true;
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
        if (isRestart) setOutdated(null);
        if (next === null || all.length - kept.length >= enough) break;
      }
    } catch (error) {
      if (loading === promise) {
        fill(status, !isRestart && notice("bad", error.message));
        if (isRestart) setOutdated(error);
      }
    }
    if (loading === promise) loading = null;
    moreButton.ariaBusy = null;
    moreButton.hidden = next === null;
    resolve();
  }

  function setOutdated(error) {
    fill(problem, error && notice("bad", error.message));
    list.classList.toggle("outdated", error !== null);
  }

  const refresh = throttled(signal, async () => {
    await loading;
    if (clicks > 0 || isInUse()) staleButton.hidden = false;
    else await restart();
  });
  onChanges(signal, (someChange) => someChange(isAffected) && refresh());

  restart();
  return { element: h("div", problem, list, h("div.pager", status, moreButton, staleButton)), restart };
}
