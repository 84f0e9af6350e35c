// The visitor's identity and permissions, and the login form.

import { onUnauthorized, requireLogin, send } from "./api.js";
import { openDialog, submitButton } from "./dialog.js";
import { h } from "./dom.js";
import { followHeartbeat } from "./live.js";
import { badge, button, notice } from "./widgets.js";

/** The response of `/api/session`. The page is reloaded when the user changes. */
export const session = /** @type {Api.Session} */ ({});

/** Notifies the other tabs of a logout. They share the cookie, but a hidden one does not poll. */
const logouts = new BroadcastChannel("logout");
let isReloading = false;

const endLogin = (signal) => send("logout", { method: "POST", signal });

async function load() {
  try {
    return await send("api/session");
  } catch (error) {
    if (error.status !== 401) throw error;
    // The cookie is no longer valid.
    await endLogin();
    return send("api/session");
  }
}

const needsLogin = ({ has_users, user, may_read, may_operate }) => has_users && !user && !may_read && !may_operate;

/**
 * Loads the session, after a login if the cluster requires one.
 * @type {() => Promise<void>}
 */
export async function startSession() {
  Object.assign(session, await load());
  while (needsLogin(session)) {
    await loginDialog("This cluster requires a login.", null);
    Object.assign(session, await load());
  }
  onUnauthorized(() => logInAgain(session.user ? "Your login has ended." : "This requires a login."));
}

/**
 * Notices when the login ends, or another tab replaces it.
 * @type {() => void}
 */
export function followSession() {
  logouts.onmessage = () => session.user && requireLogin();
  followHeartbeat((now) => (session.user && now.has_users && !now.user ? requireLogin() : adopt(now)));
}

/** Hides all that was loaded with the user's permissions. */
const conceal = (isConcealed) => document.body.classList.toggle("concealed", isConcealed);

/** Reloads the page if the visitor or their permissions have changed. */
function adopt(now) {
  conceal(session.user !== null && now.user !== session.user);
  const fields = ["user", "has_users", "may_read", "may_operate"];
  // The user can refuse the reload, to keep an unsaved edit.
  if (isReloading || fields.every((field) => now[field] === session[field])) return;
  isReloading = true;
  location.reload();
}

/** Asks for a login without leaving the page, so that an unsaved edit survives. Resolves to whether it succeeded. */
async function logInAgain(reason) {
  const focused = /** @type {HTMLElement} */ (document.activeElement);
  conceal(session.user !== null);
  const isDone = await loginDialog(reason, "Cancel");
  adopt(await load());
  focused.focus();
  return isDone;
}

/** Ends the login, or throws. */
async function logOut(signal) {
  await endLogin(signal);
  const now = await send("api/session", { signal });
  if (now.user) {
    throw new Error(`Your browser logs you in as ${now.user} by itself, with a client certificate or a stored password. Close the browser to end that.`);
  }
  logouts.postMessage(null);
  adopt(now);
}

/** @type {(event: MouseEvent) => Promise<void>} */
async function onLogOut({ currentTarget }) {
  const control = /** @type {HTMLElement} */ (currentTarget);
  if (control.ariaBusy) return;
  control.ariaBusy = "true";
  try {
    await logOut();
  } catch (error) {
    const body = [h("p", "You may still be logged in."), h("p.quiet", error.message)];
    openDialog({ title: "The logout has failed", body, action: submitButton("Try again"), cancel: "Close", submit: logOut });
  }
  control.ariaBusy = null;
}

function loginDialog(reason, cancel) {
  if (!session.accepts_passwords) {
    const advice = "This connection is not encrypted, so a password would be exposed. Open the console over HTTPS, or through an SSH tunnel.";
    return openDialog({ title: "Log in", style: "login", body: [h("p.quiet", reason), notice("bad", advice)], cancel });
  }
  const user = h("input", { name: "user", value: session.user, autocomplete: "username", autocapitalize: "off", required: true });
  const secret = h("input", { name: "secret", type: "password", autocomplete: "current-password", required: true });
  return openDialog({
    title: "Log in",
    style: "login",
    body: [h("p.quiet", reason), h("label.field", "User", user), h("label.field", "Password or key", secret)],
    action: submitButton("Log in"),
    cancel,
    submit(signal) {
      const body = JSON.stringify({ user: user.value, secret: secret.value });
      secret.value = "";
      return send("login", { method: "POST", headers: { "content-type": "application/json" }, body, signal });
    },
  });
}

/**
 * Returns the elements for the top bar.
 * @type {() => HTMLElement[]}
 */
export function accountControls() {
  if (session.user) return [h("bdi.user", session.user), button("Log out", onLogOut, { style: "plain" })];
  if (session.has_users) return [button("Log in", () => logInAgain("Log in to use your own permissions."))];
  if (session.may_edit) return [];
  const readOnly = badge("neutral", "Read-only");
  readOnly.title = "To edit keys here, enable authentication or set http.anonymous-edit.";
  return [readOnly];
}
