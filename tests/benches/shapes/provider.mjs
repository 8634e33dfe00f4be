// node provider.mjs PORT: a fake provider. /delay/MS responds after that time. /hold never responds, and /held returns
// the number of such requests that are open.

import { createServer } from "node:http";

const BODY = JSON.stringify({ amount: 1 });
/** @type {Set<import("node:http").ServerResponse>} */
const held = new Set();

/** @type {import("node:http").RequestListener} */
function respond(request, response) {
  const [, action, milliseconds] = (request.url ?? "").split("/");
  if (action === "delay" && milliseconds === "0") {
    response.end(BODY);
  } else if (action === "delay") {
    setTimeout(() => response.end(BODY), Number(milliseconds));
  } else if (action === "hold") {
    held.add(response.on("close", () => held.delete(response)));
  } else if (action === "held") {
    response.end(String(held.size));
  } else {
    response.writeHead(404).end();
  }
}

// Connections stay open while the other side is measured.
const server = createServer({ keepAliveTimeout: 600_000 }, respond);
server.listen({ port: Number(process.argv[2]), host: "127.0.0.1", backlog: 4096 });
