// Runs a handler for AWS Lambda, such as `index.handler`.
(async () => {
  const [fs, http, paths, url] = ["fs", "http", "path", "url"].map((name) => require(name));
  const { env } = process;
  const agent = new http.Agent({ keepAlive: true });

  const ask = (method, path, body) =>
    new Promise((resolve, reject) => {
      const address = `http://${env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/${path}`;
      const read = (answer) => {
        const chunks = [];
        answer.on("data", (chunk) => chunks.push(chunk));
        answer.on("end", () => resolve([answer.headers, Buffer.concat(chunks)]));
      };
      http.request(address, { method, agent }, read).on("error", reject).end(body);
    });

  function report(path, error, errorType = error?.name ?? typeof error) {
    console.log(error);
    const failure = { errorType, errorMessage: String(error?.message ?? error), trace: error?.stack?.split("\n") ?? [] };
    return ask("POST", `${path}/error`, JSON.stringify(failure));
  }

  async function load(name) {
    const [file, ...members] = paths.basename(name).split(".");
    const base = paths.resolve(paths.dirname(name), file);
    const found = [".js", ".mjs", ".cjs"].map((ending) => base + ending).find(fs.existsSync) ?? base;
    const module = await import(url.pathToFileURL(found));
    const within = (exports) => members.reduce((value, member) => value?.[member], exports);
    const handler = within(module) ?? within(module.default);
    if (typeof handler === "function") return handler;
    throw Object.assign(new Error(`${name} is not an exported function`), { name: "Runtime.HandlerNotFound" });
  }

  const call = (handler, event, headers) =>
    new Promise((succeed, fail) => {
      const done = (error, result) => (error == null ? succeed(result) : fail(error));
      const client = headers["lambda-runtime-client-context"];
      const context = {
        awsRequestId: headers["lambda-runtime-aws-request-id"],
        invokedFunctionArn: headers["lambda-runtime-invoked-function-arn"],
        functionName: env.AWS_LAMBDA_FUNCTION_NAME,
        functionVersion: env.AWS_LAMBDA_FUNCTION_VERSION,
        memoryLimitInMB: env.AWS_LAMBDA_FUNCTION_MEMORY_SIZE,
        logGroupName: env.AWS_LAMBDA_LOG_GROUP_NAME,
        logStreamName: env.AWS_LAMBDA_LOG_STREAM_NAME,
        clientContext: client && JSON.parse(client),
        getRemainingTimeInMillis: () => headers["lambda-runtime-deadline-ms"] - Date.now(),
        succeed,
        fail,
        done,
      };
      const result = handler(JSON.parse(event), context, done);
      if (result?.then) result.then(succeed, fail);
      // The handler may still call back. It has ended when the process has nothing left to do.
      else idle.add(() => succeed(result));
    });

  const idle = new Set();
  process.on("beforeExit", () => idle.forEach((finish) => finish()));

  async function work(handler) {
    for (;;) {
      const [headers, event] = await ask("GET", "invocation/next");
      const path = `invocation/${headers["lambda-runtime-aws-request-id"]}`;
      await call(handler, event, headers)
        .then((result) => JSON.stringify(result ?? null))
        .then((answer) => ask("POST", `${path}/response`, answer), (error) => report(path, error));
      idle.clear();
    }
  }

  const handler = await load(process.argv[1]).catch(async (error) => {
    const kind = error instanceof SyntaxError ? "Runtime.UserCodeSyntaxError" : undefined;
    await report("init", error, /MODULE_NOT_FOUND/.test(error?.code) ? "Runtime.ImportModuleError" : kind);
    process.exit(1);
  });
  for (let n = 0; n < (env.AWS_LAMBDA_MAX_CONCURRENCY ?? 1); n++) work(handler);
})();
