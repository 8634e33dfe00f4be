// A proxy in front of PostgreSQL that ends one connection at a chosen statement.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import { admin } from "./databases.mjs";

const READY_FOR_QUERY = Buffer.from("Z\0\0\0\x05");

/** Each gets the connection's two sockets, and the first bytes of the statement. */
export const CUTS = {
  "the server terminates the session": (client, server) =>
    admin.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_port = $1", [server.localPort]),
  "the network resets before the statement": (client) => client.resetAndDestroy(),
  "the statement runs, but its reply is lost"(client, server, request) {
    server.removeAllListeners("data").on("data", (reply) => endsReply(reply) && client.resetAndDestroy());
    server.write(request);
  },
};

const endsReply = (bytes) => bytes.subarray(-6, -1).equals(READY_FOR_QUERY);

export async function startCuttingProxy(target) {
  const url = new URL(target);
  const address = { host: url.hostname, port: url.port, noDelay: true };
  /** The cut that is still to come. */
  let planned;
  let latestClient;

  const proxy = createServer({ noDelay: true }, (client) => {
    const server = connect(address);
    let isIdle = false;
    server.on("data", (reply) => {
      isIdle = endsReply(reply);
      client.write(reply);
    });
    client.on("data", (request) => {
      const beginsStatement = isIdle;
      isIdle = false;
      latestClient = client;
      if (!beginsStatement || !planned || planned.after-- > 0) return server.write(request);
      planned.closed = new Promise((resolve) => client.on("close", resolve));
      planned.cut(client, server, request);
      planned = undefined;
    });
    // The errors are those of the cuts, and `close` follows each.
    server.on("error", () => {}).on("close", () => client.end());
    client.on("error", () => {}).on("close", () => server.destroy());
  });
  await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
  url.port = proxy.address().port;

  return {
    url: url.href,
    /**
     * Lets `after` statements of `act` pass, and cuts at the next. It waits until the driver has closed that
     * connection, because a pool can hand it out until then.
     */
    async cutDuring(cut, after, act) {
      const plan = (planned = { cut, after });
      const result = await act();
      planned = undefined;
      await plan.closed;
      return { result, hasCut: plan.closed !== undefined };
    },
    /** Closes the connection of the latest statement, and waits until the driver has closed its end. */
    closeIdle: () => once(latestClient.end(), "close"),
  };
}
