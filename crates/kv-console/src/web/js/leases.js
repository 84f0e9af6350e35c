// The pages of leases and locks. Renewals are not changes of keys, so these pages poll.

import { get } from "./api.js";
import { toText } from "./bytes.js";
import { h } from "./dom.js";
import { duration, localTime, number, plural } from "./format.js";
import { polled } from "./polled.js";
import { href } from "./routes.js";
import { badge, bytesText, emptyState, facts, keyLink, leaseLink, meter, previewText, table } from "./widgets.js";

/** @type {(lease: Api.Lease) => HTMLElement} */
const remaining = ({ left_ms, ttl_ms }) => h("span.remaining", meter(left_ms, ttl_ms, "Remaining TTL"), duration(left_ms / 1000));

/**
 * Lists the leases from the id `from` on.
 * @type {Page}
 */
export const leasesPage = (signal, from) =>
  polled(signal, h("h1", "Leases"), async () => {
    const { leases, total, next } = await get("leases", { from: from || null }, signal);
    if (!total) return emptyState("clock", "No leases", "A lease deletes its keys when its client stops renewing it.");
    const keys = (lease) => [
      lease.keys.map((key) => h("div", keyLink(atob(key)))),
      lease.has_more_keys && h("a", { href: href("lease", lease.id) }, "More keys…"),
      !lease.keys.length && h("span.quiet", "none"),
    ];
    const rows = leases.map((lease) => [leaseLink(lease.id), duration(lease.ttl_ms / 1000), remaining(lease), keys(lease)]);
    return [
      table(["Lease", "TTL.number.wide", "Expires in", "Keys.fill"], rows),
      h(
        "p.end",
        plural(total, "lease"),
        from && [" · ", h("a", { href: href("leases") }, "First page")],
        next && [" · ", h("a", { href: href("leases", next) }, "Next page")],
      ),
    ];
  });

/** @type {Page} */
export function leasePage(signal, id) {
  const heading = h("div.path", h("a.root", { href: href("leases") }, "Leases"), h("h1.mono", bytesText(id)));
  return polled(signal, heading, async () => {
    const lease = await get("lease", { id }, signal).catch((error) => (error.status === 404 ? null : Promise.reject(error)));
    if (!lease) return emptyState("clock", "This lease has expired or was revoked");
    const keys = lease.keys.map((key) => [keyLink(atob(key))]);
    return [
      facts([["TTL", duration(lease.ttl_ms / 1000)], ["Expires in", remaining(lease)]]),
      keys.length ? table(["Key"], keys) : emptyState("key", "No keys to show"),
      lease.has_more_keys && h("p.end", `Only the first ${number(keys.length)} keys are shown.`),
    ];
  });
}

/** @type {Page} */
export const locksPage = (signal) =>
  polled(signal, h("h1", "Locks"), async () => {
    const { locks, total } = await get("locks", {}, signal);
    if (!total) return emptyState("lock", "No locks are held", "Native locks and those of etcd clients appear here.");
    const rows = locks.flatMap(({ name, kind, count, clients }) => {
      const title = [h("span.mono", bytesText(atob(name))), kind === "etcd" && badge("neutral", "etcd")];
      const listed = clients.map((client, position) => [
        position === 0 && title,
        position === 0 ? badge("good", "held") : badge("warn", "waiting"),
        h("a", { href: href("key", atob(client.key)) }, describeClient(atob(client.preview))),
        number(client.fence),
        leaseLink(client.lease),
      ]);
      const unlisted = [null, null, h("span.quiet", `and ${number(count - clients.length)} more`), null, null];
      return count > clients.length ? [...listed, unlisted] : listed;
    });
    return [
      table(["Lock", "State", "Client.fill", "Fencing token.number.wide", "Lease.wide"], rows),
      h("p.end", locks.length < total && `The first ${locks.length} of `, plural(total, "lock")),
    ];
  });

/** Describes a client by the value of its key, which `kvctl lock` fills with JSON. */
function describeClient(value) {
  try {
    const { host, process, command, since } = JSON.parse(toText(value));
    if (host && process) return `process ${process}${command ? ` (${command})` : ""} on ${host}, since ${localTime(Date.parse(since))}`;
  } catch {
    // Other clients may store anything.
  }
  return value ? previewText(value) : "an unnamed client";
}
