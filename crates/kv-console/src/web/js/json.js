// Formats JSON by moving whitespace between its tokens. Parsing and serializing it would round large numbers, drop
// duplicate fields and rewrite escapes.

/** Deeper levels are not indented further, which keeps the output linear in the input. */
const INDENT_MAX = 24;

/**
 * Returns whether a text is a JSON object or array.
 * @type {(text: string | null) => boolean}
 */
export const isJson = (text) => text !== null && /^\s*[[{]/.test(text) && syntaxError(text) === null;

/**
 * Returns the reason why a text is not a JSON value, or null if it is one.
 * @type {(text: string) => string | null}
 */
export function syntaxError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

/**
 * Yields the tokens of a JSON text, including whitespace. The text may be truncated.
 * @type {(text: string) => Generator<string>}
 */
export function* tokens(text) {
  const unquoted = /\s+|[{}[\]:,]|[^\s{}[\]:,"]+/y;
  for (let start = 0, end; start < text.length; start = end) {
    if (text[start] === '"') {
      end = start + 1;
      while (end < text.length && text[end] !== '"') end += text[end] === "\\" ? 2 : 1;
      end++;
    } else {
      unquoted.lastIndex = start;
      unquoted.test(text);
      end = unquoted.lastIndex;
    }
    yield text.slice(start, end);
  }
}

/** @type {(text: string) => string} */
export function minify(text) {
  let result = "";
  for (const token of tokens(text)) result += token.trim();
  return result;
}

/** @type {(text: string) => string} */
export function format(text) {
  const opens = (token) => token === "{" || token === "[";
  const closes = (token) => token === "}" || token === "]";
  let [result, previous, depth] = ["", "", 0];
  for (const token of tokens(text)) {
    if (!token.trim()) continue;
    if (closes(token)) depth--;
    if (previous === "," || opens(previous) !== closes(token)) result += `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
    result += token === ":" ? ": " : token;
    if (opens(token)) depth++;
    previous = token;
  }
  return result;
}
