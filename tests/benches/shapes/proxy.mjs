// node proxy.mjs PORT UPSTREAM_PORT DELAY_MS: a loopback TCP proxy that delays each direction.

import { connect, createServer } from "node:net";

const [port, upstreamPort, delay] = process.argv.slice(2).map(Number);

/** @type {(source: import("node:net").Socket, sink: import("node:net").Socket) => void} */
function forward(source, sink) {
  source.on("data", (chunk) => setTimeout(() => sink.write(chunk), delay));
  source.on("close", () => setTimeout(() => sink.end(), delay));
  source.on("error", (error) => console.error(error.message));
}

const server = createServer({ noDelay: true }, (client) => {
  const upstream = connect({ host: "127.0.0.1", port: upstreamPort, noDelay: true });
  forward(client, upstream);
  forward(upstream, client);
});
server.listen(port, "127.0.0.1", () => console.log("listening"));
