// The visitor's identity and permissions, and the login form.

import { onUnauthorized, send } from "./api.js";
import { openDialog, submitButton } from "./dialog.js";
import { h } from "./dom.js";
import { badge, button, notice } from "./widgets.js";

/** The response of `/api/session`. The page is reloaded when the user changes. */
export const session = /** @type {Api.Session} */ ({});

const logOut = () => send("logout", { method: "POST" });

async function load() {
  try {
    return await send("api/session");
  } catch (error) {
    if (error.status !== 401) throw error;
    // The cookie is no longer valid.
    await logOut();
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

/** Asks for a login without leaving the page, so that an unsaved edit survives. Resolves to whether it succeeded. */
async function logInAgain(reason) {
  const isDone = await loginDialog(reason, "Cancel");
  const now = await load();
  const fields = ["user", "has_users", "may_read", "may_operate"];
  if (fields.some((field) => now[field] !== session[field])) location.reload();
  return isDone;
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
    submit() {
      const body = JSON.stringify({ user: user.value, secret: secret.value });
      secret.value = "";
      return send("login", { method: "POST", headers: { "content-type": "application/json" }, body });
    },
  });
}

/**
 * Returns the elements for the top bar.
 * @type {() => HTMLElement[]}
 */
export function accountControls() {
  if (session.user) {
    const leave = () => logOut().finally(() => location.reload());
    return [h("bdi.user", session.user), button("Log out", leave, { style: "plain" })];
  }
  if (session.has_users) return [button("Log in", () => logInAgain("Log in to use your own permissions."))];
  if (session.may_edit) return [];
  const readOnly = badge("neutral", "Read-only");
  readOnly.title = "To edit keys here, enable authentication or set http.anonymous-edit.";
  return [readOnly];
}
