// Shows the difference between two values.

import { fromText, hexDump, toReadable } from "./bytes.js";
import { commonEnds, diff } from "./diff.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { format, isJson } from "./json.js";
import { hasSecrets, objectText } from "./objects.js";
import { button, bytesText } from "./widgets.js";

/** The unchanged lines that are shown around a change. */
const CONTEXT = 3;
const ROWS_MAX = 1000;
/** Each part of a line is cut to this many characters. */
const PART_MAX = 2000;

/**
 * Returns a unified diff of two values. A missing key is null.
 * @type {(before: Bytes | null, after: Bytes | null, showsSecrets?: boolean) => HTMLElement}
 */
export function diffView(before, after, showsSecrets = false) {
  if (before === after) return h("div.diff", gap("The value is unchanged."));
  if (!before && !after) return h("div.diff", gap("The value is empty."));
  const steps = diff(.../** @type {[string[], string[]]} */ (toLines([before, after], showsSecrets)));
  const isNearChange = (index) => steps.slice(Math.max(index - CONTEXT, 0), index + CONTEXT + 1).some(([sign]) => sign !== " ");
  const rows = [];
  let skipped = 0;
  for (let index = 0; index < steps.length; index++) {
    // A note in place of a single line would save nothing.
    const startsGap = () => index + 1 < steps.length && !isNearChange(index + 1);
    if (!isNearChange(index) && (skipped > 0 || startsGap())) {
      skipped++;
      continue;
    }
    if (skipped) rows.push(gap(plural(skipped, "unchanged line")));
    skipped = 0;
    if (rows.length >= ROWS_MAX) {
      rows.push(gap(`${plural(steps.length - index, "more line")} not shown`));
      break;
    }
    rows.push(row(steps[index], counterpart(steps, index)));
  }
  if (skipped) rows.push(gap(plural(skipped, "unchanged line")));
  const isMasked = !showsSecrets && [before, after].some(hasSecrets);
  const reveal = () => view.replaceWith(diffView(before, after, true));
  if (isMasked) rows.push(gap(["The data of this Secret is masked. ", button("Show secrets", reveal, { style: "plain" })]));
  const view = h("div.diff", { tabindex: 0, role: "group", "aria-label": "Difference" }, rows);
  return view;
}

/**
 * Splits both values into lines: as Kubernetes objects, as formatted JSON, as text, or as a hex dump.
 * @type {(values: (Bytes | null)[], showsSecrets: boolean) => string[][]}
 */
function toLines(values, showsSecrets) {
  let texts = values.map((bytes) => objectText(bytes, showsSecrets) ?? toReadable(bytes ?? ""));
  if (texts.includes(null)) return values.map((bytes) => hexDump(bytes ?? ""));
  const formatted = texts.map((text) => (isJson(text) ? format(text) : text));
  // Formatting would hide a change of whitespace.
  if (formatted[0] !== formatted[1]) texts = formatted;
  return texts.map((text) => (text ? text.split("\n") : []));
}

/** Returns the line that a step replaces or is replaced by, if a few lines were replaced one for one. */
function counterpart(steps, index) {
  const [sign] = steps[index];
  if (sign === " ") return null;
  const runLength = (from, direction, wanted) => {
    let length = 0;
    while (length < 20 && steps[from + length * direction]?.[0] === wanted) length++;
    return length;
  };
  const [direction, opposite] = sign === "-" ? [1, "+"] : [-1, "-"];
  const [ahead, behind] = [runLength(index, direction, sign), runLength(index, -direction, sign)];
  const length = ahead + behind - 1;
  const isPaired = runLength(index + ahead * direction, direction, opposite) === length;
  return isPaired ? steps[index + length * direction][1] : null;
}

function row([sign, line], other) {
  const text = (part) => part.split("\t").map((piece, index) => [index > 0 && "\t", bytesText(fromText(piece))]);
  const head = (part) => text(part.length > PART_MAX ? `${part.slice(0, PART_MAX)}…` : part);
  const tail = (part) => text(part.length > PART_MAX ? `…${part.slice(-PART_MAX)}` : part);
  const tag = { "-": "del", "+": "ins", " ": "span" }[sign];
  if (other === null) return h(`${tag}.line`, head(line));
  let [start, end] = commonEnds(line, other);
  end = line.length - end;
  // Mark whole words and numbers, and never half of a surrogate pair.
  const isInWord = (char) => /[\w\ud800-\udfff]/.test(char ?? "");
  for (let left = 32; left > 0 && isInWord(line[start - 1]); left--) start--;
  for (let left = 32; left > 0 && isInWord(line[end]); left--) end++;
  return h(`${tag}.line`, tail(line.slice(0, start)), h("mark", head(line.slice(start, end))), head(line.slice(end)));
}

const gap = (text) => h("div.gap", text);
