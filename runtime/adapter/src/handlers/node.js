// Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
const { closeSync, fstatSync, openSync, readFileSync, writeSync } = require("node:fs");
const { createServer, Socket } = require("node:net");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const { inspect } = require("node:util");

// The protocol has a socket of its own, except behind a program that starts Node. What the function prints goes to the log.
const descriptor = process.env.MUSTER_PROTOCOL_FD;
delete process.env.MUSTER_PROTOCOL_FD;
const socket = descriptor && new Socket({ fd: Number(descriptor), readable: true, writable: true, allowHalfOpen: true });
const [input, output] = socket ? [socket, socket] : holds(takePipes) || [process.stdin, process.stdout];
const write = output.write.bind(output);
const send = (message) => write(JSON.stringify(message) + "\n");
if (!socket) process.stdout.write = process.stderr.write.bind(process.stderr);

// Moves the protocol away from stdin and stdout, which subprocesses inherit. A new descriptor gets the lowest free number.
function takePipes() {
  const reopen = (descriptor, flags) => openSync(`/proc/self/fd/${descriptor}`, flags);
  // Nothing is changed unless all three can be reopened.
  closeSync(reopen(2, "a"));
  const pipes = [new Socket({ fd: reopen(0, "r"), writable: false }), new Socket({ fd: reopen(1, "a"), readable: false })];
  closeSync(0);
  openSync("/dev/null", "r");
  closeSync(1);
  reopen(2, "a");
  return pipes;
}

// The adapter closes its side when all requests are done.
let isSignalled = false;
process.on("SIGTERM", () => (isSignalled = true));
let hasHooks = false;
process.on("newListener", (event) => (hasHooks ||= event === "SIGTERM"));

const isSerial = Number(process.env.MUSTER_CONCURRENCY ?? 1) <= 1;
const { uptime } = process;
// The adapter's requests and offers that have not started.
const lines = [];
const running = new Set();
// For each generator that has yielded, what to call with the adapter's `next`.
const streams = new Map();
let handle, node, strayError;
let isGuarded = false;
let isRetiring = false;
let isRetired = false;
let isClosed = false;
let hasShutDown = false;

// With shutdown hooks, the process ends when they are done, or when the node's grace period is over.
function shutDown() {
  hasShutDown = true;
  node?.close();
  if (!hasHooks) process.exit();
  // Nothing else limits the hooks of a process that has retired.
  if (isRetired) setTimeout(process.exit, 5000).unref();
  input.unref?.();
  if (!isSignalled) process.emit("SIGTERM", "SIGTERM");
}

// An uncaught exception or rejection may have broken anything, so the adapter starts another process.
function retire(error) {
  // The function has a policy of its own.
  if (process.listenerCount("uncaughtException") > 1) return;
  console.error(error);
  if (isRetiring) return;
  isRetiring = true;
  strayError = error;
  send({ retiring: true });
}

// The error may have come from a callback that a request still waits for. If nothing is left to run, the request fails with it.
function failStranded() {
  for (const request of running) {
    fail(request, strayError);
    finish(request);
  }
}

// JSON as a value, other text as a string, anything else as a Buffer. No body is an empty object.
function eventOf(body) {
  if (body.length === 0) return {};
  const text = body.toString();
  if (text.includes("\ufffd") && !body.equals(Buffer.from(text))) return body;
  // A failed `JSON.parse` takes longer than all the rest of a request.
  if (!/^\s*([-\d"[{]|true|false|null)/.test(text)) return text;
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

function contextOf({ method, path, query, headers }, body) {
  return {
    method,
    path,
    query: query ? Object.fromEntries(new URLSearchParams(query)) : {},
    headers,
    body,
    account: headers["muster-account"],
    invocationId: headers["muster-invocation-id"],
  };
}

function parseHead(text) {
  const [method, path, query, , , ...fields] = text.split("\n");
  const headers = {};
  for (const field of fields.slice(0, -1)) {
    const colon = field.indexOf(":");
    const name = field.slice(0, colon);
    const before = typeof headers[name] === "string" ? headers[name] + (name === "cookie" ? "; " : ", ") : "";
    headers[name] = before + field.slice(colon + 2);
  }
  return { method, path, query, headers };
}

const ranUs = (request) => Math.max(0, Math.ceil((uptime() - request.began) * 1e6));
const isBytes = (value) => value instanceof Uint8Array;
const bodyField = (body) => (isBytes(body) ? { body_base64: Buffer.from(body).toString("base64") } : { body });
const isGenerator = (body) => body?.[Symbol.asyncIterator] || (body?.[Symbol.iterator] && typeof body.next === "function");
// The kinds of an answer's frame.
const [EMPTY, TEXT, JSON_VALUE, BYTES, WITH_ADAPTER] = [0, 1, 2, 3, 4];

function sendLine(request, fields) {
  send({ id: request.id, ...fields });
  request.node?.answer(request, WITH_ADAPTER, "", "");
}

function encode(body) {
  if (isBytes(body)) return [BYTES, body];
  if (typeof body === "string") return [TEXT, body];
  const text = JSON.stringify(body) ?? "null";
  // As in a line, a value such as a date is text.
  if (text[0] === '"') return [TEXT, JSON.parse(text)];
  return text === "null" ? [EMPTY, ""] : [JSON_VALUE, text];
}

function answer(request, head, body) {
  if (request.node) {
    const [kind, content] = encode(body);
    const encodedHead = head ? JSON.stringify(head) : "";
    if (Buffer.byteLength(encodedHead) + Buffer.byteLength(content) <= request.node.answerMaxBytes) {
      return request.node.answer(request, kind, encodedHead, content);
    }
  }
  sendLine(request, { ...head, ...bodyField(body), ran_us: ranUs(request) });
}

function fail(request, error) {
  // Anything can be thrown, and the adapter takes no lone surrogates.
  const textOf = (read) => Buffer.from(holds(() => String(read())) || "").toString();
  const exception = {
    type: textOf(() => (error.name === "Error" ? error.constructor.name : error.name) ?? "") || "Error",
    message: textOf(() => error?.message ?? error),
  };
  sendLine(request, { error: textOf(() => inspect(error)), exception, ran_us: ranUs(request) });
}

function pieceOf(value, isRaw) {
  if (isRaw && (typeof value === "string" || isBytes(value))) return value;
  if (isBytes(value)) throw new TypeError("a generator of JSON values cannot yield bytes");
  return (JSON.stringify(value) ?? "null") + "\n";
}

// Sends each of a generator's values when the adapter asks for it.
async function stream(request, head, values) {
  const headers = { ...head?.headers };
  let isRaw = Object.keys(headers).some((name) => name.toLowerCase() === "content-type");
  let fields = { ...head, headers };
  if (!isRaw) headers["content-type"] = "application/x-ndjson; generator=1";
  let isStopped = false;
  let resume;
  function tell(isWanted) {
    isStopped ||= !isWanted;
    // A generator cannot be interrupted, but a readable stream can.
    if (isStopped) values.destroy?.();
    resume();
  }
  try {
    for await (const value of values) {
      if (isStopped) break;
      if (!resume && !isRaw && isBytes(value)) {
        isRaw = true;
        headers["content-type"] = "application/octet-stream";
      }
      sendLine(request, { ...fields, ...bodyField(pieceOf(value, isRaw)), more: true });
      fields = {};
      isStopped = isClosed;
      if (isStopped) break;
      streams.set(request.id, tell);
      input.ref?.();
      await new Promise((resolve) => (resume = resolve));
      if (isStopped) break;
    }
  } catch (error) {
    if (!isStopped || error?.code !== "ERR_STREAM_PREMATURE_CLOSE") throw error;
  } finally {
    streams.delete(request.id);
  }
  // A generator that was stopped at shutdown must not seem complete.
  sendLine(request, isStopped && isClosed ? { error: "the generator was stopped" } : fields);
}

function holds(check) {
  try {
    return check();
  } catch {
    return false;
  }
}

// Each request from the node's own connection needs a ticket. See runtime/lines/src/direct.rs.
const [tickets, inode] = (process.env.MUSTER_TICKETS ?? "").split(" ").map(Number);
delete process.env.MUSTER_TICKETS;
const ticket = new BigUint64Array([1n]);

// There is none if the adapter has stopped the connection.
function takeTicket() {
  try {
    return writeSync(tickets, ticket) > 0;
  } catch (error) {
    if (error.code !== "EAGAIN") throw error;
    return false;
  }
}

// The socket that listens for the node, and then its connection.
class NodeConnection {
  // The frames that have not started.
  frames = Buffer.alloc(0);
  unanswered = 0;
  isStopped = false;

  constructor(offer) {
    this.secret = Buffer.from(offer.secret + "\n");
    this.answerMaxBytes = offer.answer_max_bytes;
    // The adapter's input alone keeps the process alive.
    this.listener = createServer({ allowHalfOpen: true }, (socket) => {
      this.listener.close();
      if (this.socket) return socket.destroy();
      this.socket = socket.setNoDelay().unref();
      socket.on("data", (piece) => this.read(piece));
      socket.on("end", () => this.stop()).on("error", () => this.stop());
    });
    this.listener.unref().on("error", (error) => send({ id: offer.id, error: String(error) }));
    const address = { host: offer.listen, port: 0, exclusive: true };
    this.listener.listen(address, () => send({ id: offer.id, body: this.listener.address().port }));
  }

  read(piece) {
    if (this.isStopped) return;
    this.frames = this.frames.length > 0 ? Buffer.concat([this.frames, piece]) : piece;
    if (this.secret) {
      if (this.frames.length < this.secret.length) return;
      if (!this.secret.equals(this.frames.subarray(0, this.secret.length))) return this.stop();
      this.frames = this.frames.subarray(this.secret.length);
      this.secret = undefined;
    }
    advance();
  }

  take() {
    const { frames } = this;
    if (this.secret || frames.length < 16) return;
    const bodyAt = 16 + frames.readUInt32LE(8);
    const end = bodyAt + frames.readUInt32LE(12);
    if (frames.length < end) return;
    if (!takeTicket()) return this.stop();
    this.frames = frames.subarray(end);
    this.unanswered++;
    const context = contextOf(parseHead(frames.toString("utf8", 16, bodyAt)), Buffer.from(frames.subarray(bodyAt, end)));
    return { id: Number(frames.readBigUInt64LE(0)), context, node: this };
  }

  answer(request, kind, head, body) {
    const headLength = Buffer.byteLength(head);
    const bodyLength = Buffer.byteLength(body);
    const frame = Buffer.allocUnsafe(28 + headLength + bodyLength);
    frame.writeBigUInt64LE(BigInt(request.id), 0);
    frame.writeBigUInt64LE(BigInt(ranUs(request)), 8);
    frame.writeUInt32LE(kind, 16);
    frame.writeUInt32LE(headLength, 20);
    frame.writeUInt32LE(bodyLength, 24);
    frame.write(head, 28);
    if (kind === BYTES) frame.set(body, 28 + headLength);
    else frame.write(body, 28 + headLength);
    request.written = new Promise((written) => this.socket.write(frame, written));
    request.node = undefined;
    this.unanswered--;
    if (this.isStopped) this.stop();
  }

  // Starts no further request.
  stop() {
    this.isStopped = true;
    this.frames = Buffer.alloc(0);
    if (this.unanswered === 0) this.socket.end();
  }

  close() {
    this.listener.close();
    this.socket?.destroy();
  }
}

async function serve(request) {
  // Before the first request, an uncaught exception is no leftover, and ends the process.
  if (!isGuarded) process.on("uncaughtException", retire);
  isGuarded = true;
  running.add(request);
  request.began = uptime();
  const direct = request.node?.socket;
  request.isAwaited = Boolean(direct);
  try {
    const result = await handle(eventOf(request.context.body), request.context);
    const head = result?.statusCode === undefined ? undefined : { status: result.statusCode, headers: result.headers ?? {} };
    const body = head ? result.body : result;
    if (isGenerator(body)) {
      request.isAwaited = true;
      await stream(request, head, body);
    } else {
      answer(request, head, body);
    }
  } catch (error) {
    fail(request, error);
  }
  // The rest of a long response must not wait for the next request.
  if (output.writableLength > 0) await new Promise((written) => write("", written));
  if (direct?.writableLength > 0) await request.written;
  finish(request);
}

function finish(request) {
  running.delete(request);
  advance();
}

function advance() {
  if (hasShutDown) return;
  if (isClosed) {
    // Nobody waits for the adapter's other requests.
    if (![...running].some((request) => request.isAwaited)) shutDown();
    return;
  }
  const isFree = () => !isSerial || running.size === 0;
  while (lines.length > 0 && isFree()) {
    const line = lines.shift();
    if (line.listen) {
      node?.close();
      node = new NodeConnection(line);
    } else {
      const body = line.body === undefined ? Buffer.from(line.body_base64, "base64") : Buffer.from(line.body);
      serve({ id: line.id, context: contextOf(line, body) });
    }
  }
  for (let request; isFree() && (request = node?.take()); ) serve(request);
  if (!isRetired) return;
  if (running.size === 0) shutDown();
  else if (streams.size === 0) input.unref?.();
}

function takeLine(text) {
  const line = JSON.parse(text);
  if (line.next !== undefined) return streams.get(line.id)?.(line.next);
  if (line.retired) {
    isRetired = true;
    process.on("beforeExit", failStranded);
  } else {
    lines.push(line);
  }
  advance();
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
  handle = module.handle ?? module.default?.handle ?? module.default;
  if (typeof handle !== "function") throw new Error(`${file} exports no function \`handle\``);
  // All eventfds have one inode, but only the adapter's is full.
  send({ ready: true, tickets: holds(() => fstatSync(tickets).ino === inode && !takeTicket()) });
  readLines(input, takeLine).on("end", () => {
    isClosed = true;
    streams.forEach((tell) => tell(false));
    advance();
  });
}

main().catch((error) => {
  console.error(error);
  // A failed launch shows the last lines of the output.
  if (error instanceof Error) console.error(`${error.name}: ${error.message.split("\n")[0]}`);
  process.exit(1);
});
