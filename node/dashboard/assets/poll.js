// Short requests instead of streams: over HTTP/1.1, all tabs of a browser share six connections to a host.

import { parse } from "./dom.js";

const TIMEOUT_MS = 15_000;
// A slow page is asked for less often, so that an open tab takes a bounded share of a node.
const PAUSE_FACTOR = 4;
const PAUSE_MAX_MS = 30_000;

// The node has responded, but not with what was asked for.
export class Refusal extends Error {}
export class SignedOut extends Refusal {}

// The body of a response. Any other error than a Refusal means that the node was not reached.
export async function bodyOf(response) {
  if (new URL(response.url).pathname === "/ui/sign-in") throw new SignedOut("Your session has ended.");
  const text = await response.text();
  if (response.ok) return text;
  const failure = parse(text).getElementById("failure");
  const reason = failure?.textContent;
  if (reason) {
    const refusal = new Refusal(reason[0].toUpperCase() + reason.slice(1).replace(/\.?$/, "."));
    throw Object.assign(refusal, { allow: failure.dataset.allow });
  }
  // A proxy that has lost the node responds with a page of its own.
  throw new (response.status >= 500 ? Error : Refusal)(`The response was ${response.status}.`);
}

// Asks for `url()` again and again while the tab is visible. Returns a function that asks at once, and drops the response to
// an earlier request.
export function poll({ url, everyMs, received, failed }) {
  let timer;
  let running;
  async function run() {
    clearTimeout(timer);
    running?.abort();
    if (document.hidden) return;
    const own = (running = new AbortController());
    const timeout = setTimeout(() => own.abort(), TIMEOUT_MS);
    const began = performance.now();
    let pause = everyMs();
    try {
      const text = await bodyOf(await fetch(url(), { signal: own.signal }));
      if (own !== running) return;
      received(text);
      pause = Math.max(everyMs(), Math.min(PAUSE_FACTOR * (performance.now() - began), PAUSE_MAX_MS));
    } catch (error) {
      if (own !== running || document.hidden) return;
      failed(error);
    } finally {
      clearTimeout(timeout);
    }
    timer = setTimeout(run, pause);
  }
  document.addEventListener("visibilitychange", run);
  addEventListener("online", run);
  timer = setTimeout(run, everyMs());
  return run;
}
