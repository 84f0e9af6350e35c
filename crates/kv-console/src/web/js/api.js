// Requests to the node. Parameters are byte strings or numbers.

import { percentEncode, toArray } from "./bytes.js";
import { byId } from "./dom.js";

/** @typedef {Record<string, Bytes | number | null | undefined>} Query */

/** An error response. `status` is 0 if the node could not be reached. */
export class RequestError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

let [reauthenticate, reportUnavailable] = [null, null];
/** The login in progress. Other requests wait for it, so that polling does not fill the audit log with denials. */
let login = null;

/**
 * Sets the function that asks for credentials after a 401. If it resolves to true, the request is repeated.
 * @type {(handler: () => Promise<boolean>) => void}
 */
export function onUnauthorized(handler) {
  reauthenticate = handler;
}

/**
 * Sets the function that is called after a 429, a 503 or a stale response, such as during an election.
 * @type {(handler: () => void) => void}
 */
export function onUnavailable(handler) {
  reportUnavailable = handler;
}

/**
 * Sends a request once, and returns its JSON.
 * @type {(url: string, options?: RequestInit) => Promise<any>}
 */
export async function send(url, options) {
  let response, text;
  try {
    response = await fetch(url, options);
    text = await response.text();
  } catch (error) {
    throw error.name === "AbortError" ? error : new RequestError(0, "This node does not respond.");
  }
  if (!response.ok) throw new RequestError(response.status, text.trim() || `status ${response.status}`);
  return JSON.parse(text, keepLargeIntegers);
}

/** Node ids have 64 bits. They become strings instead of being rounded. */
const keepLargeIntegers = (_name, value, context) =>
  typeof value === "number" && value > Number.MAX_SAFE_INTEGER ? (context?.source ?? value) : value;

async function request(path, parameters, options) {
  const given = Object.entries(parameters).filter(([, value]) => value !== null && value !== undefined);
  const query = given.map(([name, value]) => `${name}=${percentEncode(String(value))}`).join("&");
  for (;;) {
    await login;
    try {
      const response = await send(query ? `${path}?${query}` : path, options);
      if ("is_stale" in response) byId("stale").hidden = !response.is_stale;
      if (response.is_stale) reportUnavailable?.();
      return response;
    } catch (error) {
      if (error.status === 503 || error.status === 429) reportUnavailable?.();
      if (error.status !== 401 || !reauthenticate) throw error;
      login ??= reauthenticate().finally(() => (login = null));
      if (!(await login)) throw error;
    }
  }
}

/** @type {<R extends keyof Api.Routes>(route: R, parameters?: Query, signal?: AbortSignal) => Promise<Api.Routes[R]>} */
export const get = (route, parameters = {}, signal) => request(`api/${route}`, parameters, { signal });

/** @type {() => Promise<Api.Cluster>} */
export const getCluster = () => request("cluster.json", {}, { signal: AbortSignal.timeout(10_000) });

/**
 * Reads a key, now or as of a revision. `item` is null if it does not exist.
 * @type {(key: Bytes, revision?: number | null, signal?: AbortSignal) => Promise<Api.Routes["key"]>}
 */
export async function getKey(key, revision, signal) {
  const found = await get("key", { key, revision }, signal);
  if (found.item) found.item.value = atob(found.item.value);
  return found;
}

/** @type {(key: Bytes, versions: Api.Versions, showsSecrets: boolean) => Promise<{ rows: Api.DiffRow[], has_secrets: boolean }>} */
export function getDiff(key, { draft, ...revisions }, showsSecrets) {
  const options = draft === undefined ? {} : { method: "POST", body: toArray(draft) };
  return request("api/diff", { key, ...revisions, secrets: showsSecrets ? "shown" : null }, options);
}

/** @type {(key: Bytes, draft: Bytes) => Promise<{ line: number, reason: string } | null>} */
export const findYamlError = async (key, draft) => (await request("api/yaml", { key }, { method: "POST", body: toArray(draft) })).error;

/**
 * Replaces the item `seen` (null: a missing key) with `value` (null: a deletion). Resolves to `{ isDone: true }`, or to
 * the `current` item if the key has changed.
 * @type {(key: Bytes, seen: Api.Item | null, value: Bytes | null) => Promise<{ isDone: boolean, current?: Api.Item | null }>}
 */
export async function compareAndSwap(key, seen, value) {
  const options = value === null ? { method: "DELETE" } : { method: "PUT", body: toArray(value) };
  try {
    await request("api/key", { key, revision: seen?.revision ?? 0 }, options);
    return { isDone: true };
  } catch (error) {
    if (error.status !== 409) throw error;
    const { item } = await getKey(key);
    // A browser repeats a request whose connection was closed, and the repetition conflicts with the original.
    return { isDone: (item?.value ?? null) === value, current: item };
  }
}

/**
 * Changes several keys at once. Resolves to false, without effect, if one of them has changed since `parameters.revision`.
 * @type {(method: string, route: "keys" | "undo", parameters: Query) => Promise<boolean>}
 */
export async function editKeys(method, route, parameters) {
  try {
    await request(`api/${route}`, parameters, { method });
    return true;
  } catch (error) {
    if (error.status !== 409) throw error;
    return false;
  }
}

/** @type {(node: string, id: string) => Promise<unknown>} */
export const disconnect = (node, id) => request("api/client", { node, id }, { method: "DELETE" });
