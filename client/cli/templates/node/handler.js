// `event` is the request's body: the value if it is JSON, else the text. The result is the answer.
exports.handle = async (event, context) => {
  const name = typeof event === "string" ? event : "world";
  return `Hello, ${name}!\n`;
};
