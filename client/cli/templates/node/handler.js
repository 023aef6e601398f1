// `event` is the request's body: the value if it is JSON, else a string. The result is the response.
exports.handle = async (event, context) => {
  const name = typeof event === "string" ? event : "world";
  return `Hello, ${name}!\n`;
};
