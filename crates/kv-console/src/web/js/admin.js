// The pages of backups, and of users and roles. `kvctl` changes them.

import { get } from "./api.js";
import { fromText } from "./bytes.js";
import { h } from "./dom.js";
import { duration, localTime, number, plural, size } from "./format.js";
import { polled } from "./polled.js";
import { backupProblem } from "./status.js";
import { badge, bytesText, emptyState, facts, table } from "./widgets.js";

/** @type {(text: string) => HTMLElement} */
const name = (text) => h("span.mono", bytesText(fromText(text)));

/** @type {(backup: Api.Backup) => Child} */
function state(backup) {
  const problem = backupProblem(backup);
  return problem ? [badge(problem.tone, problem.state), " ", bytesText(fromText(problem.reason))] : badge("good", "ok");
}

/** @type {Page} */
export const backupsPage = (signal) =>
  polled(signal, h("h1", "Backups"), async () => {
    const { backups } = await get("backups", {}, signal);
    if (!backups.length) return emptyState("download", "No backup is on record", "Start one with kvctl backup run.");
    const row = (backup) => [
      name(backup.name),
      backup.mode,
      backup.until_ms ? [localTime(backup.until_ms), h("span.quiet", ` (${duration(backup.lag_s)} ago)`)] : "nothing yet",
      size(backup.held_bytes),
      number(backup.gaps),
      state(backup),
    ];
    const columns = ["Destination.name", "Kind.wide", "Restores up to.when", "Held history.number.wide", "Gaps.number.wide", "State.fill"];
    return [table(columns, backups.map(row)), h("p.end", "kvctl backup verify proves that a backup can be restored.")];
  });

/** @type {Page} */
export const usersPage = (signal) =>
  polled(signal, h("h1", "Users and roles"), async () => {
    const { is_enabled, requires_tls, users, roles, revocations } = await get("access", {}, signal);
    const list = (items) => (items.length ? items.map((item) => h("div", name(item))) : h("span.quiet", "none"));
    return [
      facts([
        ["Authentication", is_enabled ? badge("good", "enabled") : badge("warn", "disabled")],
        ["Plaintext connections", requires_tls ? "refused" : "as each node's settings say"],
        revocations > 0 && ["Certificates", plural(revocations, "revocation")],
      ]),
      h("h2", "Users"),
      users.length
        ? table(["User.name", "Login", "Roles.fill"], users.map((user) => [name(user.name), user.login, list(user.roles)]))
        : h("p.card.none", "There are no users. Add one with kvctl user add."),
      h("h2", "Roles"),
      table(["Role.name", "Permissions.fill"], roles.map((role) => [name(role.name), list(role.permissions)])),
    ];
  });
