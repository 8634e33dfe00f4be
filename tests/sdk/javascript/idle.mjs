// Case A79: the broker closes links and connections that are idle (here after 2 seconds), and the SDK goes on as if nothing had been.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { connection, end, scenario, until } from "./scenario.mjs";

const require = createRequire(import.meta.url);
const { ServiceBusClient } = require("@azure/service-bus");
// Node lists a socket until it has closed, and so until the SDK knows that its connection is gone.
const isConnected = () => process.getActiveResourcesInfo().includes("TCPSocketWrap");

await scenario("a client that does nothing for a while goes on", async () => {
  const client = new ServiceBusClient(connection, { retryOptions: { retryDelayInMs: 100 } });
  // A settlement would have to arrive before the link is idle again.
  const [sender, receiver] = [client.createSender("plain"), client.createReceiver("plain", { receiveMode: "receiveAndDelete" })];
  for (let n = 0; n < 2; n += 1) {
    if (n > 0) await until("the broker has closed the idle connection", () => !isConnected());
    await sender.sendMessages({ body: n, messageId: String(n) });
    assert.ok(isConnected());
    const [message] = await receiver.receiveMessages(1);
    assert.equal(message.body, n);
  }
  await client.close();
});

end();
