// Calls `handle(event, context)` of a file for each request. See docs/guides/functions.md.
const path = require("node:path");
const { pathToFileURL } = require("node:url");

// What the function prints goes to the log: stdout belongs to the protocol.
const write = process.stdout.write.bind(process.stdout);
const send = (message) => write(JSON.stringify(message) + "\n");
process.stdout.write = process.stderr.write.bind(process.stderr);
// The adapter closes stdin when all requests are done.
process.on("SIGTERM", () => {});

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
    query: Object.fromEntries(new URLSearchParams(request.query)),
    headers: request.headers,
    body,
    account: request.headers["muster-account"],
    invocationId: request.headers["muster-invocation-id"],
  };
  let result = await handle(eventOf(request, body), context);
  const message = {};
  if (result?.statusCode !== undefined) {
    message.status = result.statusCode;
    message.headers = result.headers ?? {};
    result = result.body;
  }
  if (result instanceof Uint8Array) message.body_base64 = Buffer.from(result).toString("base64");
  else message.body = result;
  return message;
}

async function main() {
  const file = path.resolve(process.argv[1]);
  process.argv[1] = file;
  const module = await import(pathToFileURL(file));
  const handle = module.handle ?? module.default?.handle ?? module.default;
  if (typeof handle !== "function") throw new Error(`${file} exports no function \`handle\``);
  send({ ready: true });
  let pieces = [];
  for await (const piece of process.stdin) {
    let start = 0;
    for (let end; (end = piece.indexOf(10, start)) >= 0; start = end + 1) {
      const line = Buffer.concat([...pieces, piece.subarray(start, end)]);
      pieces = [];
      const request = JSON.parse(line);
      answer(handle, request).then(
        (message) => send({ id: request.id, ...message }),
        (error) => send({ id: request.id, error: String(error?.stack ?? error) }),
      );
    }
    pieces.push(piece.subarray(start));
  }
  process.exit();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
