// Formats numbers, sizes and times.

/** @type {(value: number, digits?: number) => string} */
export const number = (value, digits = 0) => value.toLocaleString("en", { maximumFractionDigits: digits });

/** @type {(count: number, noun: string) => string} */
export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(count: Api.Count) => string} */
export const cappedCount = ({ count, is_capped }) => number(count) + (is_capped ? "+" : "");

/** @type {(text: string) => string} */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @type {(bytes: number) => string} */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${number(bytes, bytes < 10 ? 1 : 0)} ${units[unit]}`;
}

/** @type {(ms: number) => string} */
export const millis = (ms) => `${number(ms, ms < 10 ? 1 : 0)} ms`;

/** @type {(seconds: number) => string} */
export function duration(seconds) {
  /** @type {[string, number][]} */
  const units = [["days", 86400], ["h", 3600], ["min", 60]];
  const [unit, length] = units.find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${number(seconds / length)} ${unit}`;
}

/**
 * Formats a time in the local zone, in the form that kvctl accepts.
 * @type {(unixMs: number) => string}
 */
export function localTime(unixMs) {
  const shifted = new Date(unixMs - new Date(unixMs).getTimezoneOffset() * 60_000);
  return shifted.toISOString().slice(0, 19).replace("T", " ");
}

/**
 * Formats ids as "node 1" or "nodes 1, 2 and 3".
 * @type {(ids: Api.NodeId[]) => string}
 */
export const nodeList = (ids) =>
  `node${ids.length === 1 ? "" : "s"} ${new Intl.ListFormat("en-GB").format(ids.map(String))}`;
