// Keeps the live parts of a page up to date, and says when it cannot. Forms are outside of them, so that nobody loses what they typed.

import { html, parse, patch, setQuery, watchFilter } from "./dom.js";
import { Refusal, SignedOut, poll } from "./poll.js";

const connection = html("p", { id: "connection", class: "banner bad", role: "alert", hidden: "" });
document.querySelector("main").before(connection);
let updatedAt = new Date();

function received(text) {
  const next = parse(text);
  const [own, present] = [document, next].map((page) => page.querySelector("header [name=token]"));
  // With the new token, this page's forms would change another account than the one that it shows.
  if (present.dataset.account !== own.dataset.account) throw new Refusal(`Another tab has switched to ${present.dataset.account}. Reload.`);
  const selection = getSelection();
  for (const part of document.querySelectorAll("[data-live]")) {
    const replacement = next.getElementById(part.id);
    const isSelected = !selection.isCollapsed && part.contains(selection.anchorNode);
    // New rows would move the link that somebody is about to follow.
    const isAimedAt = part.matches("#requests") && part.querySelector("a:hover, a:focus-visible");
    if (replacement && !isAimedAt && (!isSelected || part.id === "cluster")) patch(part, replacement);
  }
  // A sign-in in another tab changes the token.
  for (const field of document.querySelectorAll("input[name=token]")) field.value = present.value;
  updatedAt = new Date();
  connection.hidden = true;
  dispatchEvent(new Event("updated"));
}

// The nodes of a local cluster share the cookie, because it does not depend on the port.
function otherNodes() {
  const addresses = document.querySelector("[data-nodes]")?.dataset.nodes.split(" ") ?? [];
  const ports = addresses.map((address) => address.match(/^127\.0\.0\.1:(\d+)$/)?.[1]).filter(Boolean);
  if (location.hostname !== "dashboard.localhost" || !ports.includes(location.port)) return [];
  return ports.filter((port) => port !== location.port).flatMap((port) => {
    const url = Object.assign(new URL(location), { port });
    return [" ", html("a", { href: url }, `Try port ${port}`)];
  });
}

function failed(error) {
  const age = ` This page is from ${updatedAt.toISOString().slice(11, 19)} UTC.`;
  const banner = html("p");
  if (error instanceof SignedOut) {
    const href = `/ui/sign-in?${new URLSearchParams({ next: location.pathname + location.search })}`;
    const target = document.querySelector("form[data-dirty]") ? "_blank" : "_self";
    banner.append(html("strong", {}, error.message), age, " ", html("a", { href, target }, "Sign in again"));
  } else if (error instanceof Refusal) {
    banner.append(html("strong", {}, "Not up to date. "), error.message, age);
  } else {
    banner.append(html("strong", {}, "Connection lost. "), "The node does not respond; retrying.", age, ...otherNodes());
  }
  patch(connection, banner);
  connection.hidden = false;
}

// A page that is costly to make names a smaller one with its live parts. The cluster's banner has one too.
function url() {
  if (!document.querySelector("[data-live]:not(#cluster)")) return "/ui/status";
  return document.querySelector("[data-poll]")?.dataset.poll ?? location.pathname + location.search;
}

const refresh = poll({
  url,
  everyMs: () => 1000 * (document.querySelector("[data-every]")?.dataset.every ?? 3),
  received,
  failed,
});

addEventListener("click", (event) => {
  const range = event.target.closest("[data-range]")?.dataset.range;
  if (!range || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  getSelection().removeAllRanges();
  setQuery({ range });
  dispatchEvent(new Event("range"));
  refresh();
});

for (const form of document.querySelectorAll("[data-filter]")) {
  watchFilter(form, (values) => {
    setQuery({ ...values, skip: "", after: "" });
    refresh();
  });
}
