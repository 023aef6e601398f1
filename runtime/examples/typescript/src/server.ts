import { createServer, IncomingMessage, ServerResponse } from "node:http";

function greet(request: IncomingMessage, response: ServerResponse): void {
  response.setHeader("Content-Type", "application/json");
  response.end(JSON.stringify({ message: "Hello", path: request.url }));
}

createServer(greet).listen(process.env.PORT ?? 3000);
