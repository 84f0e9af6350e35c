// A line chart of a value over time, with axes.

import { h, svg } from "./dom.js";
import { duration } from "./format.js";

const [WIDTH, HEIGHT] = [300, 100];
const SPAN_MIN_MS = 60_000;

/**
 * Returns the smallest number of the form 1, 2 or 5 times a power of ten that is at least `value`, and at least 1.
 * @type {(value: number) => number}
 */
export function axisEnd(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 5, 10].find((factor) => factor * power >= value) * power;
}

/**
 * Draws points of `[time in ms, value]`, oldest first. The last one is the present.
 * @type {(points: [number, number][], format: (value: number) => string) => HTMLElement}
 */
export function chart(points, format) {
  const now = points.at(-1)[0];
  const span = Math.max(now - points[0][0], SPAN_MIN_MS);
  const top = axisEnd(Math.max(...points.map(([, value]) => value)));
  const x = (at) => (WIDTH * (1 - (now - at) / span)).toFixed(1);
  const line = points.map(([at, value]) => `${x(at)},${(HEIGHT * (1 - value / top)).toFixed(1)}`).join(" ");
  const plot = svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("polygon", { points: `${x(points[0][0])},${HEIGHT} ${line} ${WIDTH},${HEIGHT}` }),
    svg("polyline", { points: line }),
  );
  const values = h("div.values", h("span", format(top)), h("span", "0"));
  return h("div.chart", values, plot, h("div.times", h("span", `${duration(span / 1000)} ago`), h("span", "now")));
}
