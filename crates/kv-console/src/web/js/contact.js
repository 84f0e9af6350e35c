// Tracks whether the page is in contact with its node, and shows a banner while it is not.

import { byId } from "./dom.js";

/** The current error of each source that keeps the page up to date. */
const errors = new Map();
const listeners = new Set();

/**
 * Records that a source fails, or with null, that it works. The banner stays until all of them work.
 * @type {(source: "heartbeat" | "watch", error: Error | null) => void}
 */
export function setOffline(source, error) {
  if (error) errors.set(source, error);
  else errors.delete(source);
  const [banner, [first]] = [byId("offline"), errors.values()];
  const text = first ? `${first.message} What you see may be out of date. Retrying…` : "";
  if (banner.textContent !== text) banner.textContent = text;
  banner.hidden = !first;
  if (error && source === "heartbeat") for (const listener of listeners) listener(error);
}

/**
 * Calls `listener` whenever the node misses a heartbeat.
 * @type {(signal: AbortSignal | null, listener: (error: Error) => void) => void}
 */
export function onContactLost(signal, listener) {
  listeners.add(listener);
  signal?.addEventListener("abort", () => listeners.delete(listener));
}
