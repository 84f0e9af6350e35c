// Keeps the page current. One long poll reports the changed keys, and each view reloads what it shows of them.

import { get, isLoggingIn, onUnavailable } from "./api.js";
import { onContactLost, setOffline } from "./contact.js";

const POLL_PAUSE_MS = 200;
const RETRY_PAUSE_MS = 2000;
const HEARTBEAT_PAUSE_MS = 1000;
/** After waiting this long for a response, the page stops relying on the previous one. */
const LATE_MS = 4000;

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
  let retry = null;
  onUnavailable(() => {
    retry ??= sleep(RETRY_PAUSE_MS).then(visible).then(() => ((retry = null), announce()));
  });
  for (let failures = 0; ; await sleep(failures > 1 ? RETRY_PAUSE_MS : POLL_PAUSE_MS)) {
    await visible();
    try {
      // After an outage, views may be showing errors, so all of them reload.
      const isBack = failures > 1;
      /** @type {{ revision: number, changes?: Api.Change[] | null }} */
      const { revision, changes } = await (isBack ? get("session") : get("watch", { after }));
      announce(changes?.map(({ key, kind }) => ({ key: atob(key), kind })));
      setOffline("watch", null);
      [after, failures] = [revision, 0];
    } catch (error) {
      // A single failure is normal: the node limits the lifetime of a connection.
      if (++failures > 1) setOffline("watch", error);
    }
  }
}

/**
 * Requests the session every second, and passes it to `listener`. A long poll cannot tell a frozen node from an idle one.
 * @type {(listener: (session: Api.Session) => void) => Promise<never>}
 */
export async function followHeartbeat(listener) {
  for (let hasFailed = false; ; await sleep(HEARTBEAT_PAUSE_MS)) {
    await visible();
    const late = setTimeout(() => isLoggingIn() || setOffline("heartbeat", new Error("This node does not respond.")), LATE_MS);
    try {
      listener(await get("session"));
      setOffline("heartbeat", null);
      if (hasFailed) announce();
      hasFailed = false;
    } catch (error) {
      setOffline("heartbeat", error);
      hasFailed = true;
    }
    clearTimeout(late);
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
 * Runs `load` now, and then after each pause while the tab is visible. `update` gets each result, and also learns when the
 * latest one can no longer be relied on.
 * @type {<Data>(signal: AbortSignal | null, load: () => Promise<Data>, update: (state: Polled<Data>) => void, pauseMs?: number) => Promise<void>}
 */
export async function poll(signal, load, update, pauseMs = 1000) {
  let hasData = false;
  const report = (state) => ((hasData = "data" in state), update(state));
  const expire = () => hasData && report({ isOutdated: true });
  onContactLost(signal, (error) => report({ error }));
  while (!signal?.aborted) {
    const [start, late] = [performance.now(), setTimeout(expire, LATE_MS)];
    report(await load().then((data) => ({ data }), (error) => ({ error })));
    clearTimeout(late);
    await sleep(Math.max(pauseMs, Math.min(performance.now() - start, 2000) * 2));
    if (document.hidden) expire();
    await visible();
  }
}
