// Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
const { fstatSync, readFileSync, writeSync } = require("node:fs");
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
async function shutDown() {
  ahead.length = 0;
  node?.pause();
  await lastDirect;
  closeNode();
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
  return message;
}

function holds(check) {
  try {
    return check();
  } catch {
    return false;
  }
}

// Requests from the node's own connection run one at a time, each with a ticket. See runtime/lines/src/direct.rs.
const [tickets, inode] = (process.env.MUSTER_TICKETS ?? "").split(" ").map(Number);
delete process.env.MUSTER_TICKETS;
const ticket = new BigUint64Array([1n]);
const { uptime } = process;
const ahead = [];
let running = 0;
let listener, node, answerMaxBytes, lastDirect;

// There is none if the adapter has stopped the connection.
function takeTicket() {
  try {
    return writeSync(tickets, ticket) > 0;
  } catch (error) {
    if (error.code !== "EAGAIN") throw error;
    return false;
  }
}

function closeNode() {
  ahead.length = 0;
  listener?.close();
  node?.destroy();
}

function listen(handle, offer) {
  closeNode();
  answerMaxBytes = offer.answer_max_bytes;
  listener = require("node:net").createServer((connection) => {
    listener.close();
    node = connection.setNoDelay().on("error", () => {});
    let isTrusted = false;
    readLines(connection, (line) => {
      if (!connection.writable) return;
      if (isTrusted) ahead.push(line);
      else if (!(isTrusted = line === offer.secret)) connection.destroy();
      advance(handle);
    });
  });
  listener.on("error", (error) => send({ id: offer.id, error: String(error) }));
  listener.listen({ host: offer.listen, port: 0, exclusive: true }, () => send({ id: offer.id, body: listener.address().port }));
}

// `direct` is the node's connection, if the request came from there.
async function serve(handle, request, direct) {
  running++;
  const began = uptime();
  const ranUs = () => Math.max(0, Math.ceil((uptime() - began) * 1e6));
  const lineOf = (message) => JSON.stringify(direct ? message : { ...message, ran_us: ranUs() }) + "\n";
  let line;
  try {
    line = lineOf(await answer(handle, request));
  } catch (error) {
    line = lineOf({ id: request.id, error: inspect(error) });
  }
  const isForAdapter = !direct || Buffer.byteLength(line) > answerMaxBytes;
  if (isForAdapter) write(line);
  direct?.write(`${request.id} ${ranUs()} ${isForAdapter ? "\n" : line}`);
  // The rest of a long response must not wait for the next request.
  if (output.writableLength > 0) await new Promise((written) => write("", written));
  if (direct?.writableLength > 0) await new Promise((written) => direct.write("", written));
  running--;
  advance(handle);
}

function advance(handle) {
  if (running > 0 || ahead.length === 0) return;
  if (node.writable && takeTicket()) return void (lastDirect = serve(handle, JSON.parse(ahead.shift()), node));
  ahead.length = 0;
  node.end();
}

function readLines(input, take) {
  let unread = "";
  return input.setEncoding("utf8").on("data", (piece) => {
    let start = 0;
    for (let end; (end = piece.indexOf("\n", start)) >= 0; start = end + 1) {
      const line = unread + piece.slice(start, end);
      unread = "";
      take(line);
    }
    unread += piece.slice(start);
  });
}

async function main() {
  const file = path.resolve(process.argv[1]);
  process.argv[1] = file;
  // The loader of ES modules takes a third of the start. A file without this keyword cannot export a handler as one.
  const isCommonJs = /\.c?js$/.test(file) && holds(() => !/\bexport\b/.test(readFileSync(file, "utf8")));
  const module = isCommonJs ? { default: require(file) } : await import(pathToFileURL(file));
  const handle = module.handle ?? module.default?.handle ?? module.default;
  if (typeof handle !== "function") throw new Error(`${file} exports no function \`handle\``);
  // All eventfds have one inode, but only the adapter's is full.
  send({ ready: true, tickets: holds(() => fstatSync(tickets).ino === inode && !takeTicket()) });
  readLines(socket || process.stdin, (line) => {
    const request = JSON.parse(line);
    if (request.listen) listen(handle, request);
    else serve(handle, request);
  }).on("end", shutDown);
}

main().catch((error) => {
  console.error(error);
  // A failed launch shows the last lines of the output.
  if (error instanceof Error) console.error(`${error.name}: ${error.message.split("\n")[0]}`);
  process.exit(1);
});
