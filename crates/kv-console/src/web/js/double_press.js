// Keeps the second half of a double tap, or a held key, from confirming what the first half has brought up.

import { h } from "./dom.js";

/** A press that is repeated within this time is not an answer to what has just appeared. */
const REPEAT_MS = 800;
const MODIFIERS = ["Control", "Meta", "Shift", "Alt"];

/** @type {{ key?: string, x?: number, y?: number }} */
let latest = {};
addEventListener("pointerdown", ({ clientX, clientY }) => (latest = { x: clientX, y: clientY }), true);
addEventListener("keyup", ({ key }) => MODIFIERS.includes(key) || (latest = { key }), true);
addEventListener("click", ({ detail }) => detail === 0 && (latest = { key: "Enter" }), true);

/**
 * Makes a dialog ignore held keys. Returns a function to call when the dialog shows something to confirm: for a moment, it then
 * ignores a repetition of the latest press. Any other press works at once.
 * @type {(dialog: HTMLElement) => () => void}
 */
export function ignoreDoublePresses(dialog) {
  let [timer, hasOwnKey] = [null, false];
  const shield = h("div.shield", { onmousedown: (event) => (event.preventDefault(), extend()) });

  function extend() {
    clearTimeout(timer);
    timer = setTimeout(() => ((timer = null), shield.remove()), REPEAT_MS);
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const isText = event.target instanceof HTMLTextAreaElement && !event.ctrlKey && !event.metaKey;
    const isCommand = event.key === "Escape" || (event.key === "Enter" && !isText);
    // A key that has been held since before the dialog opened is not meant for it.
    const isHeld = event.repeat && (isCommand || !hasOwnKey);
    const isSecond = timer !== null && isCommand && event.key === "Enter" && latest.key === "Enter";
    hasOwnKey ||= !event.repeat;
    if (!isHeld && !isSecond) return;
    event.preventDefault();
    event.stopImmediatePropagation();
    if (isSecond) extend();
  }
  dialog.addEventListener("keydown", onkeydown, true);

  return () => {
    extend();
    if (latest.x === undefined) return;
    Object.assign(shield.style, { left: `${latest.x}px`, top: `${latest.y}px` });
    dialog.append(shield);
  };
}
