// Keys and values are arbitrary bytes. The console holds them in byte strings, with one character from U+0000 to U+00FF
// per byte, which compare and sort as the store's keys do. Every conversion to text and back is lossless.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @type {(bytes: Bytes) => Uint8Array<ArrayBuffer>} */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

/** @type {(array: Uint8Array) => Bytes} */
export function fromArray(array) {
  const CHUNK = 8192;
  let bytes = "";
  for (let at = 0; at < array.length; at += CHUNK) bytes += String.fromCharCode.apply(null, array.subarray(at, at + CHUNK));
  return bytes;
}

/** @type {(text: string) => Bytes} */
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/**
 * Decodes UTF-8, or returns null if the bytes are not valid.
 * @type {(bytes: Bytes) => string | null}
 */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/**
 * Like `toText`, but also returns null for control characters that text files do not contain.
 * @type {(bytes: Bytes) => string | null}
 */
export const toReadable = (bytes) => (/[\0-\x08\x0e-\x1a\x1c-\x1f]/.test(bytes) ? null : toText(bytes));

/**
 * Removes an incomplete character from the end of truncated text.
 * @type {(bytes: Bytes) => Bytes}
 */
export const trimPartial = (bytes) => bytes.replace(/(?:[\xc2-\xf4]|[\xe0-\xf4][\x80-\xbf]|[\xf0-\xf4][\x80-\xbf]{2})$/, "");

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));
const hexOf = (byte) => HEX[byte.charCodeAt(0)];

/** @type {(digits: string) => Bytes} */
export const byteOf = (digits) => String.fromCharCode(parseInt(digits, 16));

/** @type {(bytes: Bytes) => string} */
export const percentEncode = (bytes) => bytes.replace(/[^\w\-.~/:@]/g, (byte) => `%${hexOf(byte).toUpperCase()}`);

/** @type {(text: string) => Bytes} */
export const percentDecode = (text) => fromText(text).replace(/%([\da-f]{2})/gi, (_, digits) => byteOf(digits));

const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\" };

/** @type {(bytes: Bytes) => string} */
export const escapeAll = (bytes) => bytes.replace(/[^]/g, (byte) => ESCAPES[byte] ?? `\\x${hexOf(byte)}`);

/** Control characters, and invisible ones that would let one key pass for another. */
const INVISIBLE = /([\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff]+)/u;

/**
 * Splits bytes for display. Parts at even indexes are text, and those between them are escape sequences.
 * @type {(bytes: Bytes) => string[]}
 */
export function displayParts(bytes) {
  const text = toText(bytes);
  if (text === null) return bytes.split(/([^ -~]+)/).map((part, index) => (index % 2 ? escapeAll(part) : part));
  return text.split(INVISIBLE).map((part, index) => (index % 2 ? escapeAll(fromText(part)) : part));
}

/** @type {(bytes: Bytes) => string} */
export const display = (bytes) => displayParts(bytes).join("");

/**
 * Splits bytes into their leading whitespace, their middle and their trailing whitespace.
 * @type {(bytes: Bytes) => Bytes[]}
 */
export function splitPadding(bytes) {
  const decoded = toText(bytes);
  const text = decoded ?? bytes;
  const [start, middle] = [text.length - text.trimStart().length, text.trim()];
  const parts = [text.slice(0, start), middle, text.slice(start + middle.length)];
  return decoded === null ? parts : parts.map(fromText);
}

/** @type {(bytes: Bytes) => Bytes[]} */
export const rowsOf = (bytes) => bytes.match(/[^]{1,16}/g) ?? [];

/** @type {(row: Bytes) => string} */
export const hexRow = (row) => Array.from(row, hexOf).join(" ");

/**
 * Returns the lines of a hex dump, with offsets and ASCII.
 * @type {(bytes: Bytes) => string[]}
 */
export const hexDump = (bytes) =>
  rowsOf(bytes).map((row, index) => {
    const offset = (index * 16).toString(16).padStart(6, "0");
    return `${offset}  ${hexRow(row).padEnd(47)}  ${row.replace(/[^ -~]/g, ".")}`;
  });
