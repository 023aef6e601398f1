// Turns the colors of terminal output (SGR sequences of ECMA-48) into elements. All other sequences are dropped.

import { html } from "./dom.js";

// Control sequences, operating system commands, short escapes, and control characters but the tab.
// eslint-disable-next-line no-control-regex
const ESCAPE = /\x1b\[([0-?]*)[ -/]*([@-~])|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|[\x00-\x08\x0a-\x1f\x7f]/g;
const SWITCHES = { 1: "bold", 2: "dim", 3: "italic", 4: "underline" };
const RESETS = { 22: ["bold", "dim"], 23: ["italic"], 24: ["underline"], 39: ["color"], 49: ["background"] };

// One of the 256 colors of xterm. The first 16 follow the page's theme.
function indexed(index) {
  if (index < 16) return `var(--ansi-${index % 8})`;
  const level = (step) => (step ? 55 + 40 * step : 0);
  const cube = [36, 6, 1].map((size) => level(Math.floor((index - 16) / size) % 6));
  return `rgb(${index < 232 ? cube : Array(3).fill(8 + 10 * (index - 232))})`;
}

function apply(style, parameters) {
  // With colons, an RGB color has an empty color space after the 2.
  const codes = parameters.replaceAll(":2::", ":2:").split(/[;:]/).map(Number);
  while (codes.length) {
    const code = codes.shift();
    const part = (code >= 40 && code < 50) || code >= 100 ? "background" : "color";
    if (code === 0) style = {};
    else if (code in SWITCHES) style[SWITCHES[code]] = true;
    else if (code in RESETS) for (const name of RESETS[code]) delete style[name];
    else if (code === 38 || code === 48) style[part] = codes.shift() === 5 ? indexed(codes.shift()) : `rgb(${codes.splice(0, 3)})`;
    else if ([3, 4, 9, 10].includes(Math.floor(code / 10)) && code % 10 < 8) style[part] = indexed(code % 10);
  }
  return style;
}

function styled(text, style) {
  if (!Object.keys(style).length) return text;
  const span = html("span", { class: Object.values(SWITCHES).filter((name) => style[name]).join(" ") }, text);
  if (style.color) span.style.color = style.color;
  if (style.background) span.style.backgroundColor = `color-mix(in srgb, ${style.background} 30%, transparent)`;
  return span;
}

export function colored(text) {
  const parts = [];
  let style = {};
  let start = 0;
  for (const match of text.matchAll(ESCAPE)) {
    if (match.index > start) parts.push(styled(text.slice(start, match.index), style));
    if (match[2] === "m") style = apply(style, match[1]);
    start = match.index + match[0].length;
  }
  return [...parts, styled(text.slice(start), style)];
}
