// The entry point: loads the session, and shows the section that the URL names.

import { backupsPage, usersPage } from "./js/admin.js";
import { keyBrowser } from "./js/browser.js";
import { clusterPage } from "./js/cluster.js";
import { warn } from "./js/dialog.js";
import { byId, h } from "./js/dom.js";
import { leasePage, leasesPage, locksPage } from "./js/leases.js";
import { followChanges } from "./js/live.js";
import { clientsPage, eventsPage, limitsPage } from "./js/operations.js";
import { currentRoute, href } from "./js/routes.js";
import { accountControls, followSession, session, startSession } from "./js/session.js";
import { enableShortcuts, helpButton } from "./js/shortcuts.js";
import { followStatus } from "./js/status.js";
import { emptyState, notice } from "./js/widgets.js";

/** The pages outside the key browser, by route. */
const PAGES = {
  cluster: clusterPage,
  leases: leasesPage,
  lease: leasePage,
  locks: locksPage,
  backups: backupsPage,
  users: usersPage,
  limits: limitsPage,
  clients: clientsPage,
  events: eventsPage,
};

const deniedPage = () => emptyState("lock", "You do not have permission to see this page");

/** @type {{ name: string, link: HTMLElement }[]} */
let sections = [];
/** Ends the requests and subscriptions of the current page. */
let page = new AbortController();
/** It is kept while the user moves between keys, so that the tree stays as it is. */
let browser = null;

function show() {
  const route = currentRoute() ?? { name: sections[0].name, argument: "" };
  const section = route.name === "lease" ? "leases" : route.name in PAGES ? route.name : "keys";
  const render = sections.some(({ name }) => name === section) ? PAGES[route.name] : deniedPage;
  for (const { name, link } of sections) link.ariaCurrent = name === section ? "page" : null;

  if (render || !browser) {
    page.abort();
    page = new AbortController();
    browser = render ? null : keyBrowser(page.signal);
    byId("main").replaceChildren(browser?.element ?? render(page.signal, route.argument));
  }
  browser?.show(route);
}

async function start() {
  byId("main").replaceChildren();
  await startSession();
  followSession();
  byId("account").append(...accountControls(), helpButton());
  if (!session.may_operate && !session.may_read && !session.may_administer) {
    const advice = "An administrator can grant a role with kvctl user grant.";
    byId("main").append(emptyState("lock", `${session.user} may not read any keys`, advice));
    return;
  }
  /** @type {[name: string, label: string, isPermitted: boolean][]} */
  const offered = [
    ["cluster", "Cluster", session.may_operate],
    ["keys", "Keys", session.may_read],
    ["leases", "Leases", true],
    ["locks", "Locks", session.may_read],
    ["backups", "Backups", session.may_operate || session.may_read_all],
    ["users", "Users", session.may_administer],
    ["limits", "Limits", true],
    ["clients", "Clients", session.may_operate],
    ["events", "Events", session.may_operate],
  ];
  sections = offered
    .filter(([, , isPermitted]) => isPermitted)
    .map(([name, label], index) => ({ name, link: h("a", { href: href(name), "data-shortcut": index + 1 }, label) }));
  byId("sections").append(...sections.map(({ link }) => link));

  if (session.may_operate) followStatus();
  if (session.may_read) followChanges(session.revision);
  enableShortcuts();
  addEventListener("hashchange", show);
  show();
}

// No failure goes unnoticed, not even one that nothing handles.
addEventListener("unhandledrejection", ({ reason }) => warn(reason?.message ?? String(reason)));
start().catch((error) => byId("main").append(h("div.page", notice("bad", error.message))));
