// A line chart over time, drawn in SVG so that it follows the theme.

import { svg, update } from "./common.js";

/** @typedef {{ tone: string, points: [time: number, value: number | null][] }} Series */

const MARGIN = { left: 56, right: 8, top: 8, bottom: 20 };
const SPAN_MIN_MS = 60_000;

/**
 * The least of 2, 4, 6, 8, 10, 20, ... that is at least `value`.
 * @param {number} value
 */
function roundUp(value) {
  const step = 2 * 10 ** Math.floor(Math.log10(value));
  return Math.ceil(value / step) * step;
}

/**
 * @param {Element} chart
 * @param {Series[]} series
 * @param {(value: number) => string} format
 * @param {string} empty What to say if there are no values.
 */
export function drawChart(chart, series, format, empty) {
  const [right, bottom] = [chart.clientWidth - MARGIN.right, chart.clientHeight - MARGIN.bottom];
  const points = series.flatMap((it) => it.points);
  if (points.every(([, value]) => value === null)) {
    update(chart, [svg("text", { x: "50%", y: "50%", "text-anchor": "middle" }, empty)]);
    return;
  }
  const times = points.map(([time]) => time);
  const end = Math.max(...times);
  const span = Math.max(end - Math.min(...times), SPAN_MIN_MS);
  const top = roundUp(Math.max(2, ...points.map(([, value]) => value ?? 0)));
  /** @param {number} time */
  const x = (time) => right - ((end - time) / span) * (right - MARGIN.left);
  /** @param {number} value */
  const y = (value) => bottom - (value / top) * (bottom - MARGIN.top);

  const shapes = [0, top / 2, top].flatMap((value) => [
    svg("line", { x1: MARGIN.left, x2: right, y1: y(value), y2: y(value) }),
    svg("text", { x: MARGIN.left - 8, y: y(value) + 4, "text-anchor": "end" }, value > 0 ? format(value) : "0"),
  ]);
  ["end", "middle", "start"].forEach((anchor, at) => {
    const time = end - (at * span) / 2;
    shapes.push(
      svg("text", { x: x(time), y: bottom + 16, "text-anchor": anchor }, new Date(time).toLocaleTimeString()),
    );
  });
  for (const { tone, points } of series) {
    /** @type {[number, number][][]} */
    const runs = [[]];
    for (const [time, value] of points) {
      if (value === null) runs.push([]);
      else runs[runs.length - 1].push([x(time), y(value)]);
    }
    for (const run of runs.filter((it) => it.length > 0)) {
      const path = `M${run[0]} L${run.join(" ")}`;
      shapes.push(svg("path", { class: `area ${tone}`, d: `${path} V${bottom} H${run[0][0]} Z` }));
      shapes.push(svg("path", { class: `curve ${tone}`, d: path }));
    }
  }
  update(chart, shapes);
}
