// Compares two lists of lines with Myers' algorithm.

/** @typedef {[sign: string, line: string]} Step */

/** Beyond this many differing lines, the lines between the common start and end count as replaced. */
const DISTANCE_MAX = 1000;

/**
 * Returns the steps from `before` to `after`: each is `[sign, line]`, where the sign is "-", "+" or " ".
 * @type {(before: string[], after: string[]) => Step[]}
 */
export function diff(before, after) {
  const [start, end] = commonEnds(before, after);
  const [a, b] = [before, after].map((lines) => lines.slice(start, lines.length - end));
  const signed = (sign, lines) => lines.map((line) => [sign, line]);
  const middle = shortestEdit(a, b) ?? signed("-", a).concat(signed("+", b));
  return signed(" ", before.slice(0, start)).concat(middle, signed(" ", before.slice(before.length - end)));
}

/**
 * Returns how many items two lists share at their start and, of the rest, at their end.
 * @type {(a: ArrayLike<string>, b: ArrayLike<string>) => [number, number]}
 */
export function commonEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let [start, end] = [0, 0];
  while (start < shorter && a[start] === b[start]) start++;
  while (start + end < shorter && a[a.length - 1 - end] === b[b.length - 1 - end]) end++;
  return [start, end];
}

/** Returns whether the best path to diagonal `k` with `d` edits ends in an insertion. */
const inserts = (previous, d, k) => k === -d || (k !== d && previous[d + k - 2] < previous[d + k]);

function shortestEdit(a, b) {
  // rounds[d][d + k] is the furthest index into `a` that `d` edits reach on the diagonal k = x - y.
  const rounds = [];
  for (let d = 0; d <= DISTANCE_MAX; d++) {
    const [previous, round] = [rounds.at(-1), new Int32Array(2 * d + 1)];
    rounds.push(round);
    for (let k = -d; k <= d; k += 2) {
      let x = d === 0 ? 0 : inserts(previous, d, k) ? previous[d + k] : previous[d + k - 2] + 1;
      while (x < a.length && x - k < b.length && a[x] === b[x - k]) x++;
      round[d + k] = x;
      if (x >= a.length && x - k >= b.length) return backtrack(a, b, rounds);
    }
  }
  return null;
}

function backtrack(a, b, rounds) {
  const steps = [];
  let [x, y] = [a.length, b.length];
  for (let d = rounds.length - 1; d > 0; d--) {
    const [previous, k] = [rounds[d - 1], x - y];
    const isInsertion = inserts(previous, d, k);
    const afterEdit = isInsertion ? previous[d + k] : previous[d + k - 2] + 1;
    for (; x > afterEdit; y--) steps.push([" ", a[--x]]);
    steps.push(isInsertion ? ["+", b[--y]] : ["-", a[--x]]);
  }
  while (x > 0) steps.push([" ", a[--x]]);
  return steps.reverse();
}
