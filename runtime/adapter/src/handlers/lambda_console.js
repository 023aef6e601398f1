// The log records of AWS's runtime for Node. The adapter puts this file before `lambda.js`.

// With concurrent invocations, the one in which code runs. Otherwise records belong to the latest, even those of pooled
// connections that an earlier one opened.
const invocations = new (require("async_hooks").AsyncLocalStorage)();
let latestInvocation = {};
const logsJson = process.env.AWS_LAMBDA_LOG_FORMAT?.toUpperCase() === "JSON";

// A replacer for `JSON.stringify`, which would leave out an error's name, message and stack.
const withErrors = (_, value) => {
  if (!(value instanceof Error)) return value;
  const stack = String(value.stack).split("\n");
  return logsJson
    ? { errorType: value.constructor.name, errorMessage: value.message, stackTrace: stack, ...value }
    : { errorType: value.name, errorMessage: value.message, ...value, stack };
};

function formatRecord(level, values) {
  const { format } = require("util");
  const timestamp = new Date().toISOString();
  const { requestId, tenantId } = invocations.getStore() ?? latestInvocation;
  if (!logsJson) return `${timestamp}\t${requestId}\t${level}\t${format(...values)}`;
  const record = { timestamp, level, requestId, tenantId };
  if (values.length === 1) {
    try {
      return JSON.stringify({ ...record, message: values[0] }, withErrors);
    } catch {
      // A cycle or a BigInt is logged as text.
    }
  }
  const { errorType, errorMessage, stackTrace } = withErrors("", values.find((value) => value instanceof Error)) ?? {};
  return JSON.stringify({ ...record, message: format(...values), errorType, errorMessage, stackTrace });
}

// eslint-disable-next-line no-unused-vars -- `lambda.js` calls it
function patchConsole() {
  // Otherwise Node queues output while the pipe is full, and it would appear after its invocation.
  for (const stream of [process.stdout, process.stderr]) stream._handle?.setBlocking?.(true);
  const levels = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];
  const lowest = levels.indexOf(process.env.AWS_LAMBDA_LOG_LEVEL?.toUpperCase());
  levels.forEach((level, rank) => {
    console[level.toLowerCase()] = (...values) => {
      if (rank >= lowest) process.stdout.write(formatRecord(level, values) + "\n");
    };
  });
  console.log = console.info;
}

// Logs why an invocation or the import has failed, and returns that for the Runtime API.
// eslint-disable-next-line no-unused-vars -- `lambda.js` calls it
function logFailure(title, error) {
  const isError = typeof error?.stack === "string" && typeof error.message === "string";
  const text = (value) => (typeof value === "string" ? value : require("util").format("%s", value));
  const failure = isError
    ? { errorType: text(error.name), errorMessage: error.message, trace: error.stack.split("\n") }
    : { errorType: typeof error, errorMessage: text(error?.message ?? error), trace: [] };
  const logged = error instanceof Error ? error : failure;
  try {
    if (logsJson) console.error(logged);
    else console.error(title, "\t" + JSON.stringify(logged, withErrors));
  } catch {
    console.error(title, "\t" + JSON.stringify(failure));
  }
  return failure;
}
