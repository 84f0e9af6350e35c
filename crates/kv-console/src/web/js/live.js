// Keeps the page current. One long poll reports the changed keys, and each view reloads what it shows of them.

import { get, onUnavailable, setOffline } from "./api.js";

const POLL_PAUSE_MS = 200;
const RETRY_PAUSE_MS = 2000;

const listeners = new Set();

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Resolves once the tab is visible. A hidden tab puts no load on the node. */
async function visible() {
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

/**
 * Reports the changes after a revision to the listeners, for as long as the page is open.
 * @type {(after: number) => Promise<never>}
 */
export async function followChanges(after) {
  // A watch needs no quorum, so it does not notice when one returns. Views that failed to load must try again.
  let retry;
  onUnavailable(() => {
    clearTimeout(retry);
    retry = setTimeout(() => visible().then(() => announce()), RETRY_PAUSE_MS);
  });
  for (let failures = 0; ; await sleep(failures > 1 ? RETRY_PAUSE_MS : POLL_PAUSE_MS)) {
    await visible();
    try {
      // After an outage, views may be showing errors, so all of them reload.
      const isBack = failures > 1;
      /** @type {{ revision: number, changes?: Api.Change[] | null }} */
      const { revision, changes } = await (isBack ? get("session") : get("watch", { after }));
      announce(changes?.map(({ key, kind }) => ({ key: atob(key), kind })));
      setOffline(null);
      [after, failures] = [revision, 0];
    } catch (error) {
      // A single failure is normal: the node limits the lifetime of a connection.
      if (++failures > 1) setOffline(error);
    }
  }
}

/**
 * Notifies the listeners of changes, or without an argument, that anything may have changed.
 * @type {(changes?: KeyChange[]) => void}
 */
export function announce(changes) {
  for (const listener of listeners) listener(changes);
}

/**
 * Calls `listener` with a function that tells whether some change satisfies a predicate.
 * @type {(signal: AbortSignal, listener: (someChange: (predicate: (change: KeyChange) => boolean) => boolean) => void) => void}
 */
export function onChanges(signal, listener) {
  const notify = (changes) => listener((predicate) => changes?.some(predicate) ?? true);
  listeners.add(notify);
  signal.addEventListener("abort", () => listeners.delete(notify));
}

/**
 * Returns a function that runs `task`, or schedules one more run if it is running. After each run it rests for
 * `restFactor` times as long, which bounds the share of the node's time that a page can take.
 * @type {(signal: AbortSignal, task: () => Promise<void>, restFactor?: number) => () => Promise<void>}
 */
export function throttled(signal, task, restFactor = 4) {
  let [isRunning, isWanted] = [false, false];
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    try {
      while (isWanted && !signal.aborted) {
        isWanted = false;
        const start = performance.now();
        await task();
        await sleep(Math.max(500, Math.min(performance.now() - start, 3000) * restFactor));
      }
    } finally {
      isRunning = false;
    }
  };
}

/**
 * Runs `task` now, and then about once a second while the tab is visible.
 * @type {(signal: AbortSignal | null, task: () => Promise<void>) => Promise<void>}
 */
export async function poll(signal, task) {
  while (!signal?.aborted) {
    const start = performance.now();
    await task();
    await sleep(Math.max(1000, Math.min(performance.now() - start, 2000) * 2));
    await visible();
  }
}
