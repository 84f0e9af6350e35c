// Requests to the node. Parameters are byte strings or numbers.

import { percentEncode, toArray } from "./bytes.js";
import { byId } from "./dom.js";

/** @typedef {Record<string, Bytes | number | null | undefined>} Query */

/** The node gives up after 10 s, so that its own error arrives first. */
const TIMEOUT_S = 12;
/** The routes that wait for a change, or that read a whole folder. */
const LONG_TIMEOUTS_S = { "api/watch": 30, "api/undo": 25, "api/count": 60, "api/space": 120 };
/** Uploads and downloads get more time, as over a slow link. */
const SLOW_BYTES_PER_S = 64 << 10;

/** An error response. `status` is 0 if there was none. */
export class RequestError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   * @param {boolean} isRefusal Whether the request is known to have had no effect.
   */
  constructor(status, message, isRefusal) {
    super(message);
    this.status = status;
    this.isRefusal = isRefusal;
    /** Whether it was an edit, which may have been made. */
    this.mayHaveEffect = false;
  }
}

let [reauthenticate, reportUnavailable] = [null, null];
/** The login in progress. Other requests wait for it, so that polling does not fill the audit log with denials. */
let login = null;
/** The number of times that the login form has closed. */
let logins = 0;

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
 * Asks for credentials, unless that is in progress. Resolves to whether the visitor has logged in.
 * @type {() => Promise<boolean>}
 */
export const requireLogin = () => (login ??= reauthenticate().finally(() => ((login = null), logins++)));

/** @type {() => boolean} */
export const isLoggingIn = () => login !== null;

/**
 * Sends a request once, and returns its JSON. It never waits without a limit.
 * @type {(url: string, options?: RequestInit & { body?: string | Uint8Array<ArrayBuffer> }) => Promise<any>}
 */
export async function send(url, { signal, ...options } = {}) {
  const timeout = new AbortController();
  let response, text, timer;
  function allowFor(bytes) {
    const seconds = (LONG_TIMEOUTS_S[url.split("?")[0]] ?? TIMEOUT_S) + bytes / SLOW_BYTES_PER_S;
    clearTimeout(timer);
    timer = setTimeout(() => timeout.abort(), seconds * 1000);
  }
  try {
    allowFor(options.body?.length ?? 0);
    response = await fetch(url, { ...options, signal: signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal });
    allowFor(Number(response.headers.get("content-length")));
    text = await response.text();
  } catch {
    const message = signal?.aborted ? "You have stopped waiting for the node." : `This node does not respond${timeout.signal.aborted ? " in time" : ""}.`;
    throw new RequestError(0, message, false);
  } finally {
    clearTimeout(timer);
  }
  const { ok, status, headers } = response;
  if (!ok) throw new RequestError(status, text.trim() || `status ${status}`, status < 500 || headers.get("kv-effect") === "none");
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
    const loginsBefore = logins;
    try {
      const response = await send(query ? `${path}?${query}` : path, options);
      if ("is_stale" in response) byId("stale").hidden = !response.is_stale;
      if (response.is_stale) reportUnavailable?.();
      return response;
    } catch (error) {
      if (error.status === 503 || error.status === 429) reportUnavailable?.();
      if (error.status !== 401 || !reauthenticate) throw error;
      // A long poll may have been sent with the previous cookie.
      if (logins === loginsBefore && !(await requireLogin())) throw error;
    }
  }
}

/** Sends a request that changes something, and resolves to null if that conflicts with another change. */
async function edit(path, parameters, options) {
  try {
    return await request(path, parameters, options);
  } catch (error) {
    if (error.status === 409) return null;
    error.mayHaveEffect = !error.isRefusal;
    throw error;
  }
}

/** @type {<R extends keyof Api.Routes>(route: R, parameters?: Query, signal?: AbortSignal) => Promise<Api.Routes[R]>} */
export const get = (route, parameters = {}, signal) => request(`api/${route}`, parameters, { signal });

/** @type {() => Promise<Api.Cluster>} */
export const getCluster = () => request("cluster.json", {}, {});

/**
 * Reads a key, now or as of a revision. `item` is null if it does not exist.
 * @type {(key: Bytes, revision?: number | null, signal?: AbortSignal) => Promise<Api.Routes["key"]>}
 */
export async function getKey(key, revision, signal) {
  const found = await get("key", { key, revision }, signal);
  if (found.item) found.item.value = atob(found.item.value);
  return found;
}

/** @type {(key: Bytes, versions: Api.Versions, showsSecrets: boolean, signal?: AbortSignal) => Promise<{ rows: Api.DiffRow[], has_secrets: boolean }>} */
export function getDiff(key, { draft, ...revisions }, showsSecrets, signal) {
  const options = draft === undefined ? {} : { method: "POST", body: toArray(draft) };
  return request("api/diff", { key, ...revisions, secrets: showsSecrets ? "shown" : null }, { ...options, signal });
}

/** @type {(key: Bytes, draft: Bytes, signal: AbortSignal) => Promise<{ line: number, reason: string } | null>} */
export const findYamlError = async (key, draft, signal) =>
  (await request("api/yaml", { key }, { method: "POST", body: toArray(draft), signal })).error;

/**
 * Replaces the item `seen` (null: a missing key) with `value` (null: a deletion). If the key has changed, it resolves to the
 * `current` item instead. That change may be an earlier attempt at this one, whose response was lost.
 * @type {(key: Bytes, seen: Api.Item | null, value: Bytes | null, signal: AbortSignal) => Promise<{ isWritten: boolean, current?: Api.Item | null }>}
 */
export async function compareAndSwap(key, seen, value, signal) {
  const options = value === null ? { method: "DELETE" } : { method: "PUT", body: toArray(value) };
  if (await edit("api/key", { key, revision: seen?.revision ?? 0 }, { ...options, signal })) return { isWritten: true };
  return { isWritten: false, current: (await getKey(key, null, signal)).item };
}

/**
 * Changes several keys at once. Resolves to false, without effect, if one of them has changed since `parameters.revision`.
 * @type {(method: string, route: "keys" | "undo", parameters: Query, signal: AbortSignal) => Promise<boolean>}
 */
export const editKeys = async (method, route, parameters, signal) => (await edit(`api/${route}`, parameters, { method, signal })) !== null;

/**
 * Closes a connection, and resolves to whether it was still open.
 * @type {(node: string, id: string, signal: AbortSignal) => Promise<boolean>}
 */
export const disconnect = async (node, id, signal) => (await edit("api/client", { node, id }, { method: "DELETE", signal })).was_open;
