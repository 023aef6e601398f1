// The charts of the series that a page carries. They share a cursor and a zoom.

import { html, svg } from "./dom.js";
import { clock, plot } from "./plot.js";

const MARKS_IN_TIP_MAX = 6;
const NEAR_PIXELS = 6;

const digits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });
const count = (value) => digits.format(value);
const exact = (value) => value.toLocaleString("en").replaceAll(",", "\u202f");
const milliseconds = (ms) => (ms < 999.5 ? `${count(ms)} ms` : `${count(ms / 1000)} s`);
const line = (name, color, values) => ({ name, color, values });
const perStep = ({ step_seconds }) => (step_seconds === 60 ? "per minute" : `per ${step_seconds} s`);

function statusColor(status) {
  if (status === "429") return "orange";
  return { 2: "green", 4: "yellow", 5: "red" }[status[0]] ?? "blue";
}

// `atLeast` is the lowest top of the axis.
const CHARTS = {
  requests: (series) => ({
    title: `Requests ${perStep(series)}, by status`, isBars: true, format: count, atLeast: 4, smallestStep: 1,
    lines: Object.entries(series.statuses).sort().map(([status, values]) => line(status, statusColor(status), values)),
  }),
  latency: (series) => ({
    title: "Latency, as callers see it", format: milliseconds, atLeast: 1,
    lines: [line("p99", "purple", series.p99_ms), line("p95", "orange", series.p95_ms), line("p50", "blue", series.p50_ms)],
  }),
  wait: (series) => ({
    title: "Queue wait", format: milliseconds, atLeast: 1,
    lines: [line("p95", "orange", series.queue_wait_p95_ms), line("p50", "blue", series.queue_wait_p50_ms)],
  }),
  cold: (series) => ({
    title: `Cold starts ${perStep(series)}`, isBars: true, format: count, atLeast: 2, smallestStep: 1,
    lines: [line("cold starts", "blue", series.cold_starts)],
  }),
  instances: (series) => ({
    title: "Instances", format: count, atLeast: 2, smallestStep: 1,
    lines: [line("sleeping", "purple", series.sleeping), line("awake", "blue", series.instances)],
  }),
  utilization: (series) => ({
    title: "Utilization", format: (part) => `${Math.round(part * 100)} %`, atLeast: 1,
    lines: [line("busy slots", "blue", series.utilization)],
  }),
  memory: (series) => ({
    title: "Memory in use", format: (mib) => `${count(mib)} MiB`, atLeast: 1,
    lines: [line("memory", "blue", series.memory_bytes.map((bytes) => bytes / 2 ** 20))],
  }),
  cpu: (series) => ({
    title: "CPU in use, in cores", format: count, atLeast: 0.01,
    lines: [line("cores", "blue", series.cpu_cores)],
  }),
};

let source;
let series;
// The times that were chosen by dragging.
let zoom;
// The chart under the pointer, the time there, and the time at which a drag began.
let pointer;

const swatch = (color) => html("i", { class: `swatch ${color}` });
const reset = html("button", { type: "button", hidden: "" }, "Reset zoom");
const panels = [...document.querySelectorAll("[data-charts]")].flatMap((grid) =>
  grid.dataset.charts.split(" ").map((name) => addPanel(grid, name)),
);

function addPanel(grid, name) {
  const panel = {
    name,
    caption: html("figcaption"),
    canvas: svg("svg", { role: "img", tabindex: 0 }),
    tip: html("div", { class: "tip", role: "status", hidden: "" }),
  };
  grid.append(html("figure", { class: "chart", "data-chart": name }, panel.caption, panel.canvas, panel.tip));
  const timeOf = (event) => panel.scale?.timeAt(event.clientX - panel.canvas.getBoundingClientRect().left);
  const on = (type, next) =>
    panel.canvas.addEventListener(type, (event) => {
      pointer = panel.scale && next(event);
      showPointer();
    });
  on("pointerdown", (event) => ({ panel, time: timeOf(event), began: event.pointerType === "mouse" && timeOf(event) }));
  on("pointermove", (event) => ({ panel, time: timeOf(event), began: event.buttons && pointer?.began }));
  on("pointerup", (event) => {
    if (pointer?.began) zoomTo(pointer.began, timeOf(event));
    return { panel, time: timeOf(event) };
  });
  // A finger leaves as soon as it is lifted.
  on("pointerleave", (event) => (event.pointerType === "touch" ? pointer : undefined));
  on("blur", () => (pointer?.panel === panel ? undefined : pointer));
  on("keydown", ({ key }) => {
    const steps = { ArrowLeft: -1, ArrowRight: 1 }[key];
    return steps ? { panel, time: stepAt(pointer?.time ?? Infinity) + steps * series.step_seconds } : pointer;
  });
  new ResizeObserver(() => draw(panel)).observe(panel.canvas);
  return panel;
}

const span = () => zoom ?? [series.times[0], series.times.at(-1) + series.step_seconds];

// The beginning of the visible step that is nearest to a time.
function stepAt(time) {
  const [from, to] = span();
  const steps = Math.floor((Math.max(from, Math.min(time, to - 1)) - from) / series.step_seconds);
  return from + steps * series.step_seconds;
}

function zoomTo(...ends) {
  const [from, to] = ends.map(stepAt).sort((a, b) => a - b);
  if (to - from < 2 * series.step_seconds) return;
  zoom = [from, to + series.step_seconds];
  drawAll();
}

// The charts of all functions have so many deployments that these get no label, and so no line.
function labelOf(mark) {
  const labels = { deploy: `v${mark.version}`, rollback: `v${mark.version} ↩`, alias: "alias" };
  if (mark.kind === "scale" || (mark.kind in labels && !series.function)) return undefined;
  return labels[mark.kind] ?? mark.kind.replace("_", ` ${mark.node} `);
}

function draw(panel) {
  panel.scale = undefined;
  if (!series?.times.length || !panel.canvas.getBoundingClientRect().width) return;
  const chart = (panel.chart = CHARTS[panel.name](series));
  const legend = chart.lines.map(({ name, color }) => html("span", {}, swatch(color), name));
  panel.caption.replaceChildren(html("strong", {}, chart.title), ...(legend.length > 1 || panel.name === "requests" ? legend : []));
  panel.canvas.setAttribute("aria-label", `${chart.title}. The arrow keys show the values.`);
  const [from, to] = span();
  const marks = series.marks.map((mark) => ({ ...mark, label: labelOf(mark) }));
  panel.scale = plot(panel.canvas, chart, { times: series.times, stepSeconds: series.step_seconds, marks, from, to });
}

function drawAll() {
  reset.hidden = !zoom;
  for (const part of document.querySelectorAll("[data-charts], .more-charts, .marks")) part.hidden = !series;
  panels.forEach(draw);
  showPointer();
}

function showPointer() {
  const time = pointer?.panel.scale && stepAt(pointer.time);
  for (const { scale, tip } of panels) {
    tip.hidden = true;
    if (!scale) continue;
    const ends = time ? [time, stepAt(pointer.began || time)] : [];
    const [left, right] = time ? [scale.x(Math.min(...ends)), scale.x(Math.max(...ends) + series.step_seconds)] : [0, 0];
    scale.cursor.setAttribute("x", left);
    scale.cursor.setAttribute("width", time ? Math.max(right - left, 1) : 0);
  }
  if (time) showTip(pointer.panel, time);
}

function showTip({ chart, scale, tip, canvas }, time) {
  const index = series.times.indexOf(time);
  const format = chart.isBars ? exact : chart.format;
  const values = chart.lines.map(({ name, color, values }) => {
    const value = values[index] ?? null;
    return html("div", {}, swatch(color), name, html("b", {}, value === null ? "–" : format(value)));
  });
  const [left, right] = [scale.x(time), scale.x(time + series.step_seconds)];
  const near = series.marks.filter((mark) => scale.x(mark.time) >= left - NEAR_PIXELS && scale.x(mark.time) <= right + NEAR_PIXELS);
  near.sort((a, b) => (a.kind === "scale") - (b.kind === "scale"));
  const marks = near.slice(0, MARKS_IN_TIP_MAX).map((mark) => html("p", { class: mark.kind }, `${clock(mark.time, true)} ${mark.text}`));
  if (near.length > marks.length) marks.push(html("p", {}, `and ${near.length - marks.length} more`));
  const running = index === series.times.length - 1 ? ", still running" : "";
  tip.replaceChildren(html("small", {}, `${clock(time, true)} UTC${running}`), ...values, ...marks);
  tip.hidden = false;
  const { width } = canvas.getBoundingClientRect();
  tip.style.left = `${Math.max(0, left > width / 2 ? left - tip.offsetWidth : Math.min(right + 24, width - tip.offsetWidth))}px`;
}

function update() {
  const text = document.querySelector("[data-series]")?.dataset.series ?? null;
  if (text === source) return;
  const step = series?.step_seconds;
  [source, series] = [text, JSON.parse(text)];
  if (series?.step_seconds !== step) zoom = undefined;
  drawAll();
}

function resetZoom() {
  zoom = undefined;
  drawAll();
}

if (panels.length) {
  const key = (kind, text) => html("span", {}, html("i", { class: `key ${kind}` }), text);
  const keys = [key("deploy", "deployment"), key("scale", "scaling decision"), key("node_down", "node failure")];
  const note = html("p", { class: "marks note" }, ...keys, html("span", {}, "Times are UTC. Drag to zoom."), reset);
  document.querySelector("[data-charts]").after(note);
  reset.addEventListener("click", resetZoom);
  addEventListener("range", resetZoom);
  addEventListener("updated", update);
  update();
}
