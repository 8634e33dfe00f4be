import assert from "node:assert/strict";
import { test } from "node:test";

import * as handler from "./handler.js";
import { TestHost } from "./sprag/testing/index.js";

const payment = { sessionId: "customer-01", json: { order: "o-1", cents: 990, card: "tok_pending", country: "DE" } };
const published = (run) => run.published.map((message) => message.eventType);

async function hostWithPendingPayment() {
  const host = new TestHost(handler, { config: { limit_cents: 30000, timeout_seconds: 30 }, now: new Date() });
  assert.deepEqual(published(await host.deliver("PaymentRequested", payment)), []);
  assert.deepEqual(await host.advance(29_999), []);
  return host;
}

test("a confirmation ships the order and cancels the timeout", async () => {
  const host = await hostWithPendingPayment();
  assert.deepEqual(published(await host.deliver("PaymentConfirmed", payment)), ["OrderPaid", "ShipmentRequested"]);
  assert.deepEqual(host.timers, []);
});

test("an unconfirmed payment is declined, and a late confirmation is discarded", async () => {
  const host = await hostWithPendingPayment();
  assert.deepEqual((await host.advance(1)).map(published), [["PaymentDeclined"]]);
  assert.equal((await host.deliver("PaymentConfirmed", payment)).result, "discard");
});
