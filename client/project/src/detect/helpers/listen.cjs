// Makes a program's first HTTP server listen where Muster expects it, whatever address its code names.
const { Server } = require("http");

// Child processes keep their addresses, unless they are the workers of a cluster.
if (!process.send || require("cluster").isWorker) {
  const listen = Server.prototype.listen;
  Server.prototype.listen = function (...given) {
    Server.prototype.listen = listen;
    const callbacks = given.filter((argument) => typeof argument === "function");
    return listen.call(this, Number(process.env.PORT), process.env.MUSTER_BIND_ADDRESS || "0.0.0.0", ...callbacks);
  };
}
