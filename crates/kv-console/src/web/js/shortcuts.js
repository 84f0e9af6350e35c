// Keyboard shortcuts. An element declares its key in `data-shortcut`, so a shortcut works wherever its control is shown.

import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { button } from "./widgets.js";

/** @type {[keys: string[], text: string][]} */
const HELP = [
  [["1", "…", "9"], "Switch the section"],
  [["/"], "Search the keys"],
  [["t"], "Focus the tree"],
  [["↑", "↓", "←", "→"], "Move in the tree, close and open folders"],
  [["Enter"], "Show the key or folder"],
  [["n"], "New key"],
  [["e"], "Edit the key"],
  [["d"], "Delete the key"],
  [["h"], "Go to the history"],
  [["Ctrl", "Enter"], "Save or confirm"],
  [["Esc"], "Close a dialog"],
];

/** @type {() => void} */
export function enableShortcuts() {
  document.addEventListener("keydown", (event) => {
    const isTyping = /** @type {Element} */ (event.target).matches?.("input, textarea, select");
    if (isTyping || event.repeat || event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
    const controls = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("[data-shortcut]")]);
    const control = controls.find((it) => it.dataset.shortcut === event.key && it.getClientRects().length);
    if (!control) return;
    event.preventDefault();
    control.focus();
    if (control.matches("button, a:not([role=treeitem])")) control.click();
  });
}

/** @type {() => HTMLButtonElement} */
export function helpButton() {
  const rows = () => HELP.map(([keys, text]) => [h("dt", keys.map((key) => (key === "…" ? key : h("kbd", key)))), h("dd", text)]);
  const show = () => openDialog({ title: "Keyboard shortcuts", body: h("dl.shortcuts", rows()), cancel: "Close" });
  const element = button("?", show, { style: "help", shortcut: "?" });
  element.ariaLabel = "Keyboard shortcuts";
  return element;
}
