// The notations in which a value can be edited.
//
// `write` returns null if a notation cannot reproduce the bytes, and `read` throws on invalid input. A textarea turns
// every line break into LF, so no notation contains a CR.

import { byteOf, escapeAll, fromText, hexRow, rowsOf, toReadable, toText } from "./bytes.js";
import { format, isJson, minify } from "./json.js";

/** A textarea gets slow with the lines of larger JSON. */
const FORMATTED_BYTES_MAX = 100_000;
const UNESCAPES = { n: "\n", r: "\r", t: "\t", "\\": "\\" };

/** @type {Record<string, { label: string, write: (bytes: Bytes) => string | null, read: (text: string) => Bytes }>} */
export const NOTATIONS = {
  json: {
    label: "JSON, saved minified",
    write(bytes) {
      const text = toReadable(bytes);
      return bytes.length <= FORMATTED_BYTES_MAX && isJson(text) && minify(text) === text ? format(text) : null;
    },
    read: (text) => fromText(isJson(text) ? minify(text) : text),
  },
  text: {
    label: "Text",
    write: (bytes) => (bytes.includes("\r") ? null : toReadable(bytes)),
    read: fromText,
  },
  crlf: {
    label: "Text with CRLF",
    write: (bytes) => (/\r(?!\n)|(?<!\r)\n/.test(bytes) ? null : toReadable(bytes.replaceAll("\r\n", "\n"))),
    read: (text) => fromText(text).replaceAll("\n", "\r\n"),
  },
  escaped: {
    label: "Text with escapes",
    write: (bytes) =>
      toText(bytes.replace(/[\0-\x08\x0b-\x1f\x7f\\]/g, escapeAll)) ?? bytes.replace(/[^\n\t -~]|\\/g, escapeAll),
    read: (text) =>
      fromText(text).replace(/\\(?:x([\da-fA-F]{2})|([nrt\\]))?/g, (_, digits, letter) => {
        if (!digits && !letter) throw new Error("A backslash must start \\\\, \\n, \\r, \\t or \\xNN.");
        return digits ? byteOf(digits) : UNESCAPES[letter];
      }),
  },
  hex: {
    label: "Hex",
    write: (bytes) => rowsOf(bytes).map(hexRow).join("\n"),
    read(text) {
      const digits = text.replace(/\s+/g, "");
      if (digits.length % 2 || /[^\da-f]/i.test(digits)) throw new Error("Each byte needs two hexadecimal digits.");
      return digits.replace(/../g, byteOf);
    },
  },
};

/**
 * Returns the name of the notation that suits a value best.
 * @type {(bytes: Bytes) => string}
 */
export function notationFor(bytes) {
  if (toReadable(bytes) === null) return "hex";
  return ["json", "text", "crlf"].find((name) => NOTATIONS[name].write(bytes) !== null) ?? "escaped";
}
