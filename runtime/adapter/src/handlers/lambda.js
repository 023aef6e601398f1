// Runs a handler for AWS Lambda, such as `index.handler`.
(async () => {
  const [fs, http, paths, url] = ["fs", "http", "path", "url"].map((name) => require(name));
  const { env } = process;
  const agent = new http.Agent({ keepAlive: true });
  const workers = Number(env.AWS_LAMBDA_MAX_CONCURRENCY ?? 1);

  // The connections that wait for an event must not count as pending work of the running invocations.
  const polls = new Set();
  const running = new Set();
  const updatePolls = () => polls.forEach((socket) => (running.size ? socket.unref() : socket.ref()));

  function open(method, path, headers) {
    const request = http.request(`http://${env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/${path}`, { method, agent, headers });
    const answer = new Promise((resolve, reject) => {
      request.on("error", reject).on("response", (answer) => {
        const chunks = [];
        answer.on("data", (chunk) => chunks.push(chunk));
        answer.on("end", () => resolve([answer.headers, Buffer.concat(chunks)]));
      });
    });
    if (method === "GET") {
      request.on("socket", (socket) => {
        polls.add(socket);
        updatePolls();
        request.on("response", () => polls.delete(socket.ref()));
      });
    }
    return [request, answer];
  }

  function ask(method, path, body, headers) {
    const [request, answer] = open(method, path, headers);
    request.end(body);
    return answer;
  }

  const report = (path, title, error) => ask("POST", `${path}/error`, JSON.stringify(logFailure(title, error)));
  const fault = (name, message) => Object.assign(new Error(message), { name: `Runtime.${name}` });

  async function load(name) {
    const [file, ...members] = paths.basename(name).split(".");
    if (!members.length) throw fault("MalformedHandlerName", "Bad handler");
    const base = paths.resolve(paths.dirname(name), file);
    const found = [".js", ".mjs", ".cjs"].map((ending) => base + ending).find(fs.existsSync);
    // Without such a file, it is a directory with an `index.js`, or a package.
    const locate = () => found ?? require.resolve(fs.existsSync(base) ? base : file);
    const module = await (async () => import(url.pathToFileURL(locate())))().catch((error) => {
      const kind = /MODULE_NOT_FOUND/.test(error?.code) ? "ImportModuleError" : error instanceof SyntaxError && "UserCodeSyntaxError";
      throw kind ? Object.assign(fault(kind, String(error)), { stack: error.stack }) : error;
    });
    const within = (exports) => members.reduce((value, member) => value?.[member], exports);
    const handler = within(module) ?? within(module.default);
    if (typeof handler === "function") return handler;
    throw fault("HandlerNotFound", `${name} ${handler ? "is not a function" : "is undefined or not exported"}`);
  }

  function contextOf(headers) {
    const client = headers["lambda-runtime-client-context"];
    return {
      callbackWaitsForEmptyEventLoop: true,
      awsRequestId: headers["lambda-runtime-aws-request-id"],
      invokedFunctionArn: headers["lambda-runtime-invoked-function-arn"],
      tenantId: headers["lambda-runtime-aws-tenant-id"],
      functionName: env.AWS_LAMBDA_FUNCTION_NAME,
      functionVersion: env.AWS_LAMBDA_FUNCTION_VERSION,
      memoryLimitInMB: env.AWS_LAMBDA_FUNCTION_MEMORY_SIZE,
      logGroupName: env.AWS_LAMBDA_LOG_GROUP_NAME,
      logStreamName: env.AWS_LAMBDA_LOG_STREAM_NAME,
      clientContext: client && JSON.parse(client),
      getRemainingTimeInMillis: () => headers["lambda-runtime-deadline-ms"] - Date.now(),
    };
  }

  // The handler's result. The first of its ways to end counts. `invocation.onIdle` runs when the process has nothing left to do.
  const call = (handler, event, context, invocation) =>
    new Promise((resolve, reject) => {
      let hasEnded = false;
      const end = (waits) => (error, result) => {
        if (hasEnded) return;
        hasEnded = true;
        if (error != null) reject(error);
        else if (waits()) invocation.onIdle = () => resolve(result);
        else resolve(result);
      };
      // With concurrent invocations, the event loop may never be empty.
      const callback = end(() => context.callbackWaitsForEmptyEventLoop && workers === 1);
      const done = end(() => false);
      Object.assign(context, { done, succeed: (result) => done(null, result), fail: (error) => done(error ?? "handled") });
      let returned;
      invocation.onIdle = () => done(null, returned);
      try {
        returned = handler(JSON.parse(event), context, callback);
      } catch (error) {
        return done(error ?? "handled");
      }
      if (typeof returned?.then !== "function") return;
      returned.then(context.succeed, context.fail);
      returned = null;
      if (!hasEnded && handler.constructor.name === "AsyncFunction") {
        invocation.onIdle = () => done(fault("NodeJsExit", "the handler waits for a promise that was never settled"));
      }
    });

  async function stream(handler, event, context, invocation) {
    let answer;
    const response = new ResponseStream((headers) => {
      let request;
      [request, answer] = open("POST", `${invocation.path}/response`, headers);
      return request;
    });
    const unfinished = new Promise((_, reject) => (invocation.onIdle = () => reject("Response stream is not finished.")));
    const run = async () => {
      const finished = require("stream/promises").finished(response);
      await Promise.all([finished, (async () => handler(JSON.parse(event), response, context))()]);
    };
    try {
      await Promise.race([run(), unfinished]);
    } catch (error) {
      response.destroy();
      if (!response.hasBegun) return report(invocation.path, "Invoke Error", error);
      response.close(logFailure("Invoke Error", error).errorType);
    }
    await answer;
  }

  async function serve(handler, event, context, invocation) {
    if (handler[STREAMS]) return stream(handler, event, context, invocation);
    await call(handler, event, context, invocation)
      .then((result) => JSON.stringify(result) ?? "null")
      .then(
        (answer) => ask("POST", `${invocation.path}/response`, answer),
        (error) => report(invocation.path, "Invoke Error", error),
      );
  }

  async function work(handler) {
    for (;;) {
      const [headers, event] = await ask("GET", "invocation/next");
      const context = contextOf(headers);
      const { awsRequestId: requestId, tenantId } = context;
      const invocation = { requestId, tenantId, path: `invocation/${requestId}` };
      env._X_AMZN_TRACE_ID = headers["lambda-runtime-trace-id"];
      running.add(invocation);
      updatePolls();
      const serving = () => serve(handler, event, context, invocation);
      if (workers === 1) latestInvocation = invocation;
      await (workers === 1 ? serving() : invocations.run(invocation, serving));
      running.delete(invocation);
      updatePolls();
    }
  }

  let hasLoaded = false;
  async function crash(title, error, status) {
    const failure = JSON.stringify(logFailure(title, error));
    const failed = hasLoaded ? [...running].map(({ path }) => path) : ["init"];
    await Promise.allSettled(failed.map((path) => ask("POST", `${path}/error`, failure, { "muster-exiting": "true" })));
    process.exit(status);
  }

  patchConsole();
  // In a later turn of the event loop, so that the event comes again if it leads to no further work.
  process.on("beforeExit", () => running.forEach((invocation) => setImmediate(invocation.onIdle)));
  process.on("uncaughtException", (error) => crash("Uncaught Exception", error, 129));
  process.on("unhandledRejection", (reason) => {
    const error = Object.assign(fault("UnhandledPromiseRejection", require("util").format("%s", reason).split("\n")[0]), { reason });
    crash("Unhandled Promise Rejection", error, 128);
  });
  env._HANDLER ??= process.argv[1];
  const handler = await load(process.argv[1]).catch((error) => crash("Uncaught Exception", error, 1));
  hasLoaded = true;
  for (let n = 0; n < workers; n++) work(handler);
})();
