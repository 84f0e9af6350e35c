// Modal dialogs, the questions that they ask, and toasts.

import { byId, fill, h } from "./dom.js";
import { ignoreDoublePresses } from "./double_press.js";
import { button, notice } from "./widgets.js";

/** @typedef {(signal: AbortSignal) => unknown} Step */

const TOAST_MS = 4000;

/** A warning in a dialog, with a button of its own. Repeating the action that has led to it never answers it. */
export class Question {
  /**
   * @param {Child} content
   * @param {string} [label] Without one, there is nothing to confirm.
   * @param {Step} [answer] Runs in place of the dialog's `submit`.
   */
  constructor(content, label, answer) {
    this.button = label ? h("button.danger", { type: "button" }, label) : null;
    this.element = h("div.question", { tabindex: -1 }, content, this.button);
    this.answer = answer;
  }
}

/**
 * Shows a form in a modal dialog, and resolves to whether it was completed.
 *
 * - `submit` runs when the form is submitted. The dialog stays open if it returns a `Question` or throws. Canceling aborts its signal.
 * - `effect` names what it does, as in "saved". After an error, the dialog reports whether that has happened.
 * - `action` is the submit button, and `cancel` the label of the other one. Either may be null.
 * - `isModified` returns true while closing the dialog would lose the user's input.
 *
 * An element of the body dispatches a bubbling `preview` event when it shows something new to confirm.
 *
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.body
 * @param {HTMLButtonElement | null} [options.action]
 * @param {string | null} [options.cancel]
 * @param {string} [options.style]
 * @param {Step} [options.submit]
 * @param {string} [options.effect]
 * @param {() => boolean} [options.isModified]
 * @returns {Promise<boolean>}
 */
export function openDialog({ title, body, action, cancel = "Cancel", style = "", submit = () => {}, effect, isModified = () => false }) {
  const [problem, asked] = [h("div", { role: "alert" }), h("div", { role: "alert" })];
  const doubt = `It is unknown whether anything was ${effect}.`;
  /** @type {{ controller: AbortController, ended: Promise<void> } | null} */
  let running = null;
  /** An attempt without a response may take effect at any time, so a later refusal does not end the doubt. */
  let [isDone, isInDoubt] = [false, false];

  /** @param {Step} step */
  function start(step) {
    if (running) return;
    const controller = new AbortController();
    dialog.ariaBusy = "true";
    running = { controller, ended: run(step, controller.signal).finally(() => (running = dialog.ariaBusy = null)) };
  }

  async function run(step, signal) {
    fill(problem);
    try {
      const result = await step(signal);
      if (result instanceof Question) return ask(result, () => start(result.answer));
      isDone = true;
      dialog.close();
    } catch (error) {
      isInDoubt ||= Boolean(effect && error.mayHaveEffect);
      const outcome = isInDoubt ? `${doubt} It is safe to try again.` : effect && `Nothing was ${effect}.`;
      fill(problem, notice("bad", outcome && h("p", h("strong", outcome)), error.message));
      problem.scrollIntoView({ block: "nearest" });
    }
  }

  /** @type {(question: Question, onanswer: () => void) => void} */
  function ask({ element, button }, onanswer) {
    button?.addEventListener("click", onanswer);
    fill(asked, element);
    if (!form.contains(document.activeElement) || document.activeElement.matches(":disabled")) element.focus();
    element.scrollIntoView({ block: "nearest" });
    guard();
  }

  async function stop() {
    running?.controller.abort();
    await running?.ended;
  }

  function onsubmit(event) {
    event.preventDefault();
    if (action && !action.disabled) start(submit);
  }

  async function requestCancel(event) {
    event.preventDefault();
    if (!cancel) return;
    await stop();
    if (isDone || !isModified()) dialog.close();
    else ask(new Question(notice("warn", "Discard your changes?"), "Discard"), () => dialog.close());
  }

  function onkeydown(event) {
    // The cancel event alone would not do: browsers do not let a page prevent it twice in a row.
    if (event.key === "Escape" && !event.isComposing) requestCancel(event);
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) onsubmit(event);
  }

  const footer = h("footer", cancel && button(cancel, requestCancel), action);
  const form = h("form", { onsubmit }, h("h2", title), h("div.body", body), problem, asked, footer);
  const dialog = h(`dialog.${style}`, { "aria-label": title, oncancel: requestCancel, onkeydown, onpreview: () => guard() }, form);
  const guard = ignoreDoublePresses(dialog);
  const closed = new AbortController();
  addEventListener("beforeunload", (event) => isModified() && event.preventDefault(), { signal: closed.signal });
  document.body.append(dialog);
  dialog.showModal();
  if (action) guard();
  return new Promise((resolve) => {
    dialog.addEventListener("close", async () => {
      closed.abort();
      await stop();
      dialog.remove();
      if (isInDoubt && !isDone) warn(`${doubt} Check the result once the cluster responds.`);
      resolve(isDone);
    });
  });
}

/** @type {(label: string, style?: string) => HTMLButtonElement} */
export const submitButton = (label, style = "primary") => h(`button.${style}`, { type: "submit" }, label);

/** @type {(...content: Child[]) => void} */
export function toast(...content) {
  const element = h("div.toast", content);
  byId("toasts").append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/**
 * Shows a failure until the user dismisses it.
 * @type {(text: string) => void}
 */
export function warn(text) {
  const element = notice("bad", text, " ", button("Dismiss", () => element.remove(), { style: "plain" }));
  byId("toasts").append(element);
}

/**
 * Copies text. Browsers provide the clipboard API only over HTTPS and on loopback.
 * @type {(text: string, what: string) => Promise<void>}
 */
export async function copy(text, what) {
  try {
    await navigator.clipboard.writeText(text);
    toast(`Copied ${what}`);
  } catch {
    const field = h("textarea", { readonly: true, rows: 4, "aria-label": what }, text);
    openDialog({ title: `Copy ${what}`, body: field, cancel: "Close" });
    field.select();
  }
}
