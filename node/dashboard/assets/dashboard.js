// Keeps the page up to date, and shows the log of a function. Everything else works without this file.
"use strict";

const stream = (path, parameters) => new EventSource(`${path}?${new URLSearchParams(parameters)}`);

addEventListener("submit", (event) => {
  const question = event.target.closest("[data-question]")?.dataset.question;
  if (question && !confirm(question)) event.preventDefault();
});

// The parts that are marked as live. Forms are outside of them, so that nobody loses what they typed.
// The cluster's banner alone is no reason to load a page again and again.
if (document.querySelector("[data-live]:not(#cluster)")) {
  const pages = stream("/ui/live", { path: location.pathname + location.search });
  pages.onmessage = (event) => {
    const next = new DOMParser().parseFromString(event.data, "text/html");
    for (const part of document.querySelectorAll("[data-live]")) {
      const replacement = next.getElementById(part.id);
      const isInUse = part.contains(document.activeElement) || part.contains(getSelection().anchorNode);
      if (replacement && !isInUse && replacement.innerHTML !== part.innerHTML) {
        part.innerHTML = replacement.innerHTML;
      }
    }
  };
}

const LINES_MAX = 1000;
const log = document.querySelector("[data-log]");
if (log) {
  stream("/ui/live/logs", { function: log.dataset.log }).onmessage = (event) => {
    const isAtEnd = log.scrollTop + log.clientHeight >= log.scrollHeight - 4;
    log.append(event.data + "\n");
    while (log.childNodes.length > LINES_MAX) log.firstChild.remove();
    if (isAtEnd) log.scrollTop = log.scrollHeight;
  };
}
