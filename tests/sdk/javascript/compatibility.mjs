// Azure behaviour that the JavaScript SDK depends on, against a broker that emulates the Standard tier.
// All messaging goes over WebSockets.

import assert from "node:assert/strict";
import { ServiceBusAdministrationClient, ServiceBusClient } from "@azure/service-bus";
import { WebSocket } from "ws";
import { end, fails, scenario } from "./scenario.mjs";

const key = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE";
const admin = new ServiceBusAdministrationClient(`Endpoint=sb://${process.env.SPRAG_ADMINISTRATION};${key}`);
const client = new ServiceBusClient(`Endpoint=sb://localhost;${key}`, {
  customEndpointAddress: process.env.SPRAG_TLS,
  webSocketOptions: { webSocket: WebSocket },
  retryOptions: { maxRetries: 10, retryDelayInMs: 300 },
});

let queues = 0;

/** @param {number} length */
const bytes = (length) => Buffer.from(Array.from({ length }, (_, n) => n % 251));

/** @param {"peekLock" | "receiveAndDelete"} receiveMode */
async function createQueue(receiveMode = "peekLock") {
  const { name } = await admin.createQueue(`queue-${queues++}`);
  return { name, sender: client.createSender(name), receiver: client.createReceiver(name, { receiveMode }) };
}

await scenario("a locked message is re-sent alone, in a batch and scheduled", async () => {
  const [source, target] = [await createQueue(), await createQueue("receiveAndDelete")];
  const sent = { body: bytes(200_000), messageId: "id", partitionKey: "key", applicationProperties: { a: 1 } };
  await source.sender.sendMessages(sent);
  const [message] = await source.receiver.receiveMessages(1);
  await target.sender.sendMessages(message);
  await target.sender.sendMessages([message]);
  await target.sender.scheduleMessages(message, new Date());
  await Promise.all(Array.from({ length: 10 }, () => source.receiver.renewMessageLock(message)));
  await source.receiver.completeMessage(message);
  for (let copy = 0; copy < 3; copy++) {
    const [{ body, messageId, partitionKey, applicationProperties, state }] = await target.receiver.receiveMessages(1);
    assert.deepEqual({ body, messageId, partitionKey, applicationProperties }, sent);
    assert.equal(state, "active");
  }
});

await scenario("delivery annotations reach the receiver", async () => {
  const { sender, receiver } = await createQueue("receiveAndDelete");
  await sender.sendMessages({ body: 1, bodyType: "value", deliveryAnnotations: { hop: 1 }, footer: { sum: 2 } });
  const [{ _rawAmqpMessage: raw }] = await receiver.receiveMessages(1);
  assert.deepEqual([raw.deliveryAnnotations, raw.footer], [{ hop: 1 }, { sum: 2 }]);
});

await scenario("limits and missing entities produce the SDK's errors", async () => {
  const { sender } = await createQueue();
  assert.equal((await sender.createMessageBatch()).maxSizeInBytes, 262_144);
  const binary = { body: "x", applicationProperties: { signature: bytes(32) } };
  await fails("MessageSizeExceeded", () => sender.sendMessages(binary));
  await fails("MessagingEntityNotFound", () => client.createSender("missing").sendMessages({ body: "x" }));
});

await scenario("the SDK's retries get a burst through throttling", async () => {
  const { name, sender, receiver } = await createQueue();
  const batch = Array.from({ length: 1_000 }, (_, body) => ({ body }));
  await Promise.all([sender.sendMessages(batch), sender.sendMessages(batch)]);
  assert.equal((await admin.getQueueRuntimeProperties(name)).activeMessageCount, 2_000);
  assert.equal((await receiver.peekMessages(1_000)).length, 250);
});

end();
