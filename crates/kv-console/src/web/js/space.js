// The space that each folder below a prefix takes up.

import { get } from "./api.js";
import { fill, h } from "./dom.js";
import { localTime, number, plural, size } from "./format.js";
import { pager } from "./pager.js";
import { href } from "./routes.js";
import { bytesText, keyLink, meter, table } from "./widgets.js";

/**
 * Measures again only on request, since that reads the index of every key.
 * @type {Page}
 */
export function spaceTable(signal, prefix) {
  const list = h("div");
  const pages = pager(signal, {
    list,
    isAffected: ({ key }) => key.startsWith(prefix),
    load: async () => ({ items: [await get("space", { prefix }, signal)], next: null }),
    show: ([space]) => fill(list, render(prefix, space), h("p.end", `Measured at ${localTime(Date.now())}.`)),
    isInUse: () => true,
  });
  return pages.element;
}

/** @type {(prefix: Bytes, space: Api.Routes["space"]) => Child} */
function render(prefix, { folders, largest_keys, count, total, quota }) {
  const bytes = (sizes) => sizes.live_bytes + sizes.history_bytes;
  const row = (name, sizes, share) => [name, share, number(sizes.keys), size(sizes.live_bytes), size(sizes.history_bytes), size(sizes.stored_bytes)];
  const rows = folders.map(({ prefix: encoded, sizes }) => {
    const path = atob(encoded);
    const name = path === prefix ? h("span.quiet", "Keys directly here") : h("a.mono", { href: href("space", path) }, bytesText(path));
    return row(name, sizes, meter(bytes(sizes), bytes(total), "Share"));
  });
  if (quota) rows.push([h("span.quiet", "Indexes, and space to be reclaimed"), null, null, null, null, size(quota.used_bytes - total.stored_bytes)]);
  const limit = quota?.limit_bytes > 0 && `${number((quota.used_bytes / quota.limit_bytes) * 100)}% of the quota of ${size(quota.limit_bytes)}`;
  rows.push(row(h("strong", "Total"), { ...total, stored_bytes: quota?.used_bytes ?? 0 }, limit));
  // The compression is known only for the whole store.
  const columns = ["Folder.name", "Share.share.wide", "Keys.number.wide", "Live.number", "History.number", "Stored.number"].slice(0, quota ? 6 : 5);
  const keys = largest_keys.map(({ key, sizes }) => [keyLink(atob(key)), size(sizes.live_bytes), size(sizes.history_bytes)]);
  return [
    table(columns, rows.map((cells) => cells.slice(0, columns.length))),
    count > folders.length && h("p.end", `The largest ${folders.length} of ${plural(count, "folder")}. The total includes all.`),
    keys.length > 0 && [h("h2", "Largest keys"), table(["Key.fill", "Live.number", "History.number"], keys)],
  ];
}
