// Draws one chart as SVG: axes, lines or stacked bars, and marks.

import { svg } from "./dom.js";

const MARGIN = { left: 58, right: 10, top: 20, bottom: 22 };
const TICK_SECONDS = [10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200];
const TICK_PIXELS = 70;
const CHARACTER_PIXELS = 7.6;

export const clock = (seconds, hasSeconds) => new Date(seconds * 1000).toISOString().slice(11, hasSeconds ? 19 : 16);

// A round distance between at most five grid lines.
function gridStep(highest, smallest) {
  const rough = Math.max(highest / 4, smallest);
  const power = 10 ** Math.floor(Math.log10(rough));
  return [1, 2, 5, 10].find((factor) => factor * power >= rough) * power;
}

// Each line gets the values at which it starts and ends: those of bars lie on top of each other.
function stacked({ lines, isBars }) {
  let base = [];
  return lines.map((line) => {
    const low = base;
    const high = isBars ? line.values.map((value, index) => value + (low[index] ?? 0)) : line.values;
    if (isBars) base = high;
    return { ...line, low, high };
  });
}

function linePath({ high }, steps, x, y, stepSeconds) {
  // A gap begins a new stroke. Its `h0` shows a single value as a dot.
  const point = ({ index, time }, position) => {
    const at = `${x(time + stepSeconds / 2).toFixed(1)} ${y(high[index]).toFixed(1)}`;
    return position > 0 && high[index - 1] !== null ? `L${at}` : `M${at}h0`;
  };
  return steps.map((step, position) => (high[step.index] === null ? "" : point(step, position))).join("");
}

function barsPath({ low, high, values }, steps, x, y, stepSeconds) {
  const room = x(stepSeconds) - x(0);
  const width = (room > 4 ? room - 1 : Math.max(room + 0.3, 1)).toFixed(1);
  const bar = ({ index, time }) => {
    const bottom = y(low[index] ?? 0);
    // A few failures among many requests must still be seen.
    const height = Math.max(bottom - y(high[index]), 1.5).toFixed(1);
    return `M${x(time).toFixed(1)} ${bottom.toFixed(1)}v-${height}h${width}v${height}z`;
  };
  return steps.filter(({ index }) => values[index] > 0).map(bar).join("");
}

// Of labels that would overlap, the later one is shown, but that of a node's return never hides another.
function drawMarks(marks, x, bottom, width) {
  const taken = [];
  const ordered = [...marks].reverse().sort((a, b) => (a.kind === "node_up") - (b.kind === "node_up"));
  return ordered.flatMap(({ kind, time, label }) => {
    const at = x(time);
    if (!label) return svg("path", { class: `mark ${kind}`, d: `M${at} ${bottom}l3.5 6h-7z` });
    const line = svg("line", { class: `mark ${kind}`, x1: at, x2: at, y1: MARGIN.top - 4, y2: bottom });
    const half = (label.length * CHARACTER_PIXELS) / 2;
    const center = Math.max(half, Math.min(at, width - half));
    if (taken.some((other) => Math.abs(other.center - center) < other.half + half + 4)) return line;
    taken.push({ center, half });
    return [line, svg("text", { class: `mark ${kind}`, x: center, y: MARGIN.top - 8 }, label)];
  });
}

// Draws the time from `from` to `to` into `element`. Returns the conversions between times and pixels.
export function plot(element, chart, { times, stepSeconds, marks, from, to }) {
  const { width, height } = element.getBoundingClientRect();
  const [right, bottom] = [width - MARGIN.right, height - MARGIN.bottom];
  const steps = times.map((time, index) => ({ time, index })).filter(({ time }) => time >= from && time < to);
  const lines = stacked(chart);
  const highest = Math.max(0, ...lines.flatMap(({ high }) => steps.map(({ index }) => high[index])));
  const step = gridStep(Math.max(highest, chart.atLeast), chart.smallestStep ?? 0);
  const rows = Math.ceil(Math.max(highest, chart.atLeast) / step);
  const x = (time) => MARGIN.left + ((time - from) / (to - from)) * (right - MARGIN.left);
  const y = (value) => bottom - (value / (rows * step)) * (bottom - MARGIN.top);

  const parts = [];
  for (let row = 0; row <= rows; row++) {
    const at = Math.round(y(row * step)) + 0.5;
    parts.push(svg("line", { class: "grid", x1: MARGIN.left, x2: right, y1: at, y2: at }));
    parts.push(svg("text", { class: "y", x: MARGIN.left - 6, y: at + 4 }, row ? chart.format(row * step) : "0"));
  }
  const tick = TICK_SECONDS.find((seconds) => x(seconds) - x(0) >= TICK_PIXELS) ?? TICK_SECONDS.at(-1);
  for (let time = Math.ceil(from / tick) * tick; x(time) < width - 24 && time <= to; time += tick) {
    parts.push(svg("text", { class: "x", x: x(time), y: height - 4 }, clock(time, tick < 60)));
  }
  for (const line of lines) {
    const d = (chart.isBars ? barsPath : linePath)(line, steps, x, y, stepSeconds);
    parts.push(svg("path", { class: `${chart.isBars ? "area" : "curve"} ${line.color}`, d }));
  }
  parts.push(...drawMarks(marks.filter(({ time }) => time >= from && time <= to), x, bottom, width));
  const cursor = svg("rect", { class: "cursor", y: MARGIN.top, height: bottom - MARGIN.top, width: 0 });
  element.replaceChildren(...parts, cursor);
  return { x, cursor, timeAt: (pixel) => from + ((pixel - MARGIN.left) / (right - MARGIN.left)) * (to - from) };
}
