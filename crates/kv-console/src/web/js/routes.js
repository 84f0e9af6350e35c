// Routes are URL fragments such as `#/key/config/app`: a name, and a percent-encoded argument.

import { percentDecode, percentEncode } from "./bytes.js";

const ROUTE = /^\/(cluster|keys|key|changes|space|search|leases|lease|locks|backups|users|limits|clients|events)(?:\/|$)(.*)/;

/** @type {(name: string, argument?: Bytes) => string} */
export const href = (name, argument = "") => `#/${name}${argument && `/${percentEncode(argument)}`}`;

/**
 * Returns the `name` and `argument` of the current route, or null if the URL has none.
 * @type {() => Route | null}
 */
export function currentRoute() {
  const fragment = location.hash.slice(1);
  if (!fragment) return null;
  // In links from release 0.3.0, the whole fragment is a prefix.
  const [, name, argument] = ROUTE.exec(fragment) ?? [null, "keys", fragment];
  return { name, argument: percentDecode(argument) };
}

/** @type {(name: string, argument?: Bytes) => void} */
export function navigate(name, argument) {
  location.hash = href(name, argument);
}

/**
 * Returns the folders that a path lies in, outermost first: "a/b/c" and "a/b/" both give "a/" and "a/b/".
 * @type {(path: Bytes) => Bytes[]}
 */
export const foldersOf = (path) => Array.from(path.matchAll(/\//g), ({ index }) => path.slice(0, index + 1));
