// Case A79: the broker closes links and connections that are idle (here after 2 seconds), and the SDK goes on as if nothing had been.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { connection, end, scenario, until } from "./scenario.mjs";

const require = createRequire(import.meta.url);
const { ServiceBusClient } = require("@azure/service-bus");
const port = Number(/:(\d+);/.exec(connection)[1]).toString(16).padStart(4, "0");
// The columns are the local address, the remote address and the state; 01 is ESTABLISHED.
const brokerHasConnections = () => new RegExp(`: \\w+:${port} \\S+ 01 `, "i").test(readFileSync("/proc/net/tcp", "utf8"));

await scenario("a client that does nothing for a while goes on", async () => {
  const client = new ServiceBusClient(connection, { retryOptions: { retryDelayInMs: 100 } });
  // A settlement would have to arrive before the link is idle again.
  const [sender, receiver] = [client.createSender("plain"), client.createReceiver("plain", { receiveMode: "receiveAndDelete" })];
  for (let n = 0; n < 2; n += 1) {
    if (n > 0) await until("the broker has closed the idle connection", () => !brokerHasConnections());
    await sender.sendMessages({ body: n, messageId: String(n) });
    const [message] = await receiver.receiveMessages(1);
    assert.equal(message.body, n);
  }
  await client.close();
});

end();
