// Shows a whole value as a Kubernetes object, as formatted JSON, as text, or as a hex dump.

import { display, fromText, hexDump, toArray, toReadable } from "./bytes.js";
import { copy } from "./dialog.js";
import { fill, h, saveFile } from "./dom.js";
import { plural, size } from "./format.js";
import { format, isJson, tokens } from "./json.js";
import { button, fragmentText } from "./widgets.js";

/** Laying out megabytes takes a browser seconds, so it waits for a click. */
const SHOWN_AT_FIRST = 100_000;
/** Indentation can make deeply nested JSON fifty times as long. */
const FORMATTED_MAX = 8_000_000;
/** The first line of `metadata.managedFields` in each mode, and the line break that ends its contents. */
const MANAGED_FIELDS = {
  Object: { start: "\n  managedFields:\n", end: /\n(?! {4})|$/ },
  JSON: { start: '\n    "managedFields": [\n', end: /\n(?! {6})|$/ },
};

/**
 * Returns the viewer's `element`, and a function to `show` a value in it.
 * @type {(key: Bytes) => { element: HTMLElement, show: (item: Api.Item) => void }}
 */
export function valueView(key) {
  let [bytes, text, formatted, chosen, isWhole, showsSecrets] = ["", null, null, null, false, false];
  let [object, isFolded] = [null, true];
  const choose = (mode) => () => ((chosen = mode), render());
  const modes = Object.fromEntries(["Object", "JSON", "Text", "Hex"].map((mode) => [mode, button(mode, choose(mode))]));
  const output = h("pre.code", { tabindex: 0, role: "group", "aria-label": "Value" });
  const showAll = button("", () => ((isWhole = true), render()), { style: "rest" });
  const copyButton = button("Copy", () => copy(text, "the value"), { style: "plain", symbol: "copy" });
  const reveal = button("", () => ((showsSecrets = !showsSecrets), render()), { style: "plain" });
  const unfold = button("", () => ((isFolded = !isFolded), render()), { style: "plain" });

  function render() {
    const mode = [chosen, "Object", "JSON", "Text", "Hex"].find((mode) => modes[mode]?.hidden === false);
    for (const [name, control] of Object.entries(modes)) control.ariaPressed = String(name === mode);
    const full = { Object: (showsSecrets && object?.with_secrets) || object?.text, JSON: formatted, Text: text, Hex: bytes }[mode];
    const folded = foldManagedFields(full, mode);
    const whole = (isFolded && folded) || full;
    const shown = isWhole ? whole : whole.slice(0, SHOWN_AT_FIRST);
    const decorate = mode === "JSON" ? highlight : markInvisible;
    const isMasked = Boolean(object?.with_secrets) && !showsSecrets;
    const isWithheld = isMasked && mode !== "Object";
    if (!bytes) fill(output, h("i.quiet", "The value is empty."));
    else if (isWithheld) fill(output, h("i.quiet", "The bytes of this Secret are masked."));
    else if (mode === "Hex") fill(output, hexDump(shown).join("\n"));
    else fill(output, shown.length > SHOWN_AT_FIRST ? shown : decorate(shown));
    // Without the clipboard API, Copy shows the text.
    copyButton.hidden = text === null || isMasked;
    reveal.hidden = !object?.with_secrets;
    reveal.textContent = showsSecrets ? "Mask secrets" : "Show secrets";
    unfold.hidden = isWithheld || folded === null;
    unfold.textContent = isFolded ? "Show managedFields" : "Fold managedFields";
    output.classList.toggle("hex", mode === "Hex");
    showAll.hidden = isWithheld || shown.length === whole.length;
    showAll.textContent = `Show all ${size(bytes.length)}`;
  }

  function show(item) {
    [bytes, text, object] = [item.value, toReadable(item.value), item.object];
    formatted = isJson(text) ? format(text) : null;
    modes.Object.hidden = !object;
    modes.JSON.hidden = formatted === null || formatted.length > FORMATTED_MAX;
    modes.Text.hidden = text === null;
    render();
  }

  const download = () => saveFile(new Blob([toArray(bytes)], { type: "application/octet-stream" }), display(key).split("/").at(-1) || "value");

  const toolbar = h(
    "div.toolbar",
    h("div.segments", { role: "group", "aria-label": "Format" }, Object.values(modes)),
    h("div.actions", unfold, reveal, copyButton, button("Download", download, { style: "plain", symbol: "download" })),
  );
  return { element: h("section.card.value", toolbar, output, showAll), show };
}

/**
 * Leaves out Kubernetes' record of who has set which field, which would push `spec` out of view. Returns null if there is none.
 * @type {(text: string, mode: string) => string | null}
 */
function foldManagedFields(text, mode) {
  const { start, end } = MANAGED_FIELDS[mode] ?? {};
  if (!start || !text.includes(start)) return null;
  const from = text.indexOf(start) + start.length;
  const to = from + text.slice(from).search(end);
  return `${text.slice(0, from - 1)} … (${plural(text.slice(from, to).split("\n").length, "line")})${text.slice(to)}`;
}

const markInvisible = (text) => text.split(/([\n\t])/).map((part, index) => (index % 2 ? part : fragmentText(fromText(part))));

function highlight(text) {
  return [...tokens(text)].map((token, index, all) => {
    if (token[0] === '"') return h(all[index + 1] === ":" ? "span.field-name" : "span.string", markInvisible(token));
    if (/^[-\d]/.test(token)) return h("span.numeral", token);
    return /^[tfn]/.test(token) ? h("span.literal", token) : token;
  });
}
