// Modal dialogs and toasts.

import { byId, fill, h } from "./dom.js";
import { button, notice } from "./widgets.js";

const TOAST_MS = 4000;

/**
 * Shows a form in a modal dialog, and resolves to whether it was completed.
 *
 * - `submit` runs when the form is submitted. The dialog stays open if it returns false or throws.
 * - `action` is the submit button, and `cancel` the label of the other one. Either may be null.
 * - `mayCancel` can veto closing the dialog.
 *
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.body
 * @param {HTMLButtonElement | null} [options.action]
 * @param {string | null} [options.cancel]
 * @param {string} [options.style]
 * @param {() => unknown} [options.submit]
 * @param {() => boolean | Promise<boolean>} [options.mayCancel]
 * @returns {Promise<boolean>}
 */
export function openDialog({ title, body, action, cancel = "Cancel", style = "", submit, mayCancel = () => true }) {
  const problem = h("div", { role: "alert" });
  let isBusy = false;

  async function onsubmit(event) {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    dialog.ariaBusy = "true";
    fill(problem);
    try {
      if ((await submit?.()) !== false) dialog.close("done");
    } catch (error) {
      fill(problem, notice("bad", error.message));
    } finally {
      isBusy = false;
      dialog.ariaBusy = null;
    }
  }

  async function requestCancel(event) {
    event.preventDefault();
    if (cancel && !isBusy && (await mayCancel())) dialog.close();
  }

  function onkeydown(event) {
    // The cancel event alone would not do: browsers do not let a page prevent it twice in a row.
    if (event.key === "Escape" && !event.isComposing) requestCancel(event);
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && action) onsubmit(event);
  }

  const footer = h("footer", cancel && button(cancel, requestCancel), action);
  const form = h("form", { onsubmit }, h("h2", title), h("div.body", body), problem, footer);
  const dialog = h(`dialog.${style}`, { "aria-label": title, oncancel: requestCancel, onkeydown }, form);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "done");
    });
  });
}

/** @type {(label: string, style?: string) => HTMLButtonElement} */
export const submitButton = (label, style = "primary") => h(`button.${style}`, { type: "submit" }, label);

/** @type {(title: string, text: string, label: string) => Promise<boolean>} */
export const ask = (title, text, label) => openDialog({ title, body: h("p", text), action: submitButton(label, "danger") });

/** @type {(...content: Child[]) => void} */
export function toast(...content) {
  const element = h("div.toast", content);
  byId("toasts").append(element);
  setTimeout(() => element.remove(), TOAST_MS);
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
