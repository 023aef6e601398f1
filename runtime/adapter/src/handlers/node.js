// Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
const { fstatSync, readFileSync, readSync } = require("node:fs");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const { inspect } = require("node:util");

// The protocol has a socket of its own, except behind a program that starts Node. What the function prints goes to the log.
const descriptor = process.env.MUSTER_PROTOCOL_FD;
delete process.env.MUSTER_PROTOCOL_FD;
const socket = descriptor && new (require("node:net").Socket)({ fd: Number(descriptor), readable: true, writable: true });
const output = socket || process.stdout;
const write = output.write.bind(output);
const send = (message) => write(JSON.stringify(message) + "\n");
if (!socket) process.stdout.write = process.stderr.write.bind(process.stderr);

// The adapter closes its side when all requests are done.
let isSignalled = false;
process.on("SIGTERM", () => (isSignalled = true));
let hasHooks = false;
process.on("newListener", (event) => (hasHooks ||= event === "SIGTERM"));

// With shutdown hooks, the process ends when they are done, or when the node's grace period is over.
function shutDown() {
  if (!hasHooks) process.exit();
  if (!isSignalled) process.emit("SIGTERM", "SIGTERM");
}

// JSON as a value, other text as a string, anything else as a Buffer. No body is an empty object.
function eventOf(request, body) {
  if (body.length === 0) return {};
  if (request.body === undefined) return body;
  try {
    return JSON.parse(request.body);
  } catch {
    return request.body;
  }
}

async function answer(handle, request) {
  const body = Buffer.from(request.body ?? request.body_base64, request.body === undefined ? "base64" : "utf8");
  const context = {
    method: request.method,
    path: request.path,
    query: request.query ? Object.fromEntries(new URLSearchParams(request.query)) : {},
    headers: request.headers,
    body,
    account: request.headers["muster-account"],
    invocationId: request.headers["muster-invocation-id"],
  };
  let result = await handle(eventOf(request, body), context);
  const message = { id: request.id };
  if (result?.statusCode !== undefined) {
    message.status = result.statusCode;
    message.headers = result.headers ?? {};
    result = result.body;
  }
  if (result instanceof Uint8Array) message.body_base64 = Buffer.from(result).toString("base64");
  else message.body = result;
  send(message);
}

// Requests with a ticket run one at a time, unless the adapter has taken them back. See pending.rs.
const [tickets, inode] = (process.env.MUSTER_TICKETS ?? "").split(" ").map(Number);
delete process.env.MUSTER_TICKETS;
const ticket = Buffer.alloc(8);
const queued = [];
let running = 0;

function holds(check) {
  try {
    return check();
  } catch {
    return false;
  }
}

async function serve(handle, request) {
  running++;
  try {
    await answer(handle, request);
  } catch (error) {
    send({ id: request.id, error: inspect(error) });
  }
  // The rest of a long response must not wait for the next request.
  if (output.writableLength > 0) await new Promise((written) => write("", written));
  running--;
  advance(handle);
}

function advance(handle) {
  while (running === 0 && queued.length > 0) {
    const request = queued.shift();
    if (holds(() => readSync(tickets, ticket, 0, 8, null))) serve(handle, request);
  }
}

async function main() {
  const file = path.resolve(process.argv[1]);
  process.argv[1] = file;
  // The loader of ES modules takes a third of the start. A file without this keyword cannot export a handler as one.
  const isCommonJs = /\.c?js$/.test(file) && holds(() => !/\bexport\b/.test(readFileSync(file, "utf8")));
  const module = isCommonJs ? { default: require(file) } : await import(pathToFileURL(file));
  const handle = module.handle ?? module.default?.handle ?? module.default;
  if (typeof handle !== "function") throw new Error(`${file} exports no function \`handle\``);
  send({ ready: true, tickets: holds(() => fstatSync(tickets).ino === inode) });
  let unread = "";
  const input = (socket || process.stdin).setEncoding("utf8");
  input.on("end", shutDown).on("data", (piece) => {
    let start = 0;
    for (let end; (end = piece.indexOf("\n", start)) >= 0; start = end + 1) {
      const request = JSON.parse(unread + piece.slice(start, end));
      unread = "";
      if (request.ticket) {
        queued.push(request);
        advance(handle);
      } else {
        // All that are still queued have been taken back.
        queued.length = 0;
        serve(handle, request);
      }
    }
    unread += piece.slice(start);
  });
}

main().catch((error) => {
  console.error(error);
  // A failed launch shows the last lines of the output.
  if (error instanceof Error) console.error(`${error.name}: ${error.message.split("\n")[0]}`);
  process.exit(1);
});
