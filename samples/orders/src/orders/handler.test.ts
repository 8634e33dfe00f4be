import assert from "node:assert/strict";
import { test } from "node:test";

import * as handler from "./handler.js";
import { failed } from "./sprag/index.js";
import { TestHost, type HostOptions } from "./sprag/testing/index.js";
import { CANCEL_WORKFLOW } from "./sprag/workflow.js";

const config = {
  inventory: "https://inventory.test",
  payment: "https://payment.test",
  carrier: "https://carrier.test",
};
const order = { id: "o1", items: ["book", "lamp"], card: "tok_visa", country: "DE" };
const parcels = [
  { id: "o1/north", items: ["book"] },
  { id: "o1/south", items: ["lamp"] },
];
const UNDONE = ["reserve stock", "charge card", "cancel booking", "cancel booking", "refund charge", "release stock"];

/** Places the order, with a crash in every step. */
async function placeOrder(missing: string[], call?: HostOptions["call"]) {
  const reservation = { id: "res-1", cents: 4700, parcels, missing };
  const http: HostOptions["http"] = ({ url }) => ({
    json: url.endsWith("/reservations") ? reservation : { id: "ch-1" },
  });
  const host = new TestHost(handler, { config, http, call, crashSteps: true });
  await host.deliver("PlaceOrder", { sessionId: "o1", json: order });
  return host;
}

function finishedSteps(host: TestHost) {
  const { tries } = host.workflow("PlaceOrder", "o1");
  return tries.filter(({ result }) => result === "done").map(({ name }) => name);
}

test("charges only after the customer has accepted a partial order", async () => {
  const host = await placeOrder(["piano"], ({ sessionId }) => ({ json: `track-${sessionId}` }));
  assert.deepEqual(host.workflow("PlaceOrder", "o1").status, { stage: "deciding", missing: ["piano"] });
  assert.deepEqual(finishedSteps(host), ["reserve stock"]);

  await host.deliver("CustomerDecided", { sessionId: "o1", json: { accept: true } });
  const tracking = ["track-o1/north", "track-o1/south"];
  assert.deepEqual(host.workflow("PlaceOrder", "o1").output, { outcome: "shipped", tracking });
  assert.deepEqual(finishedSteps(host), ["reserve stock", "charge card"]);
});

test("compensates for a failed shipment only when the other one has ended", async () => {
  const host = await placeOrder([]);
  const [north, south] = host.workflow("PlaceOrder", "o1").calls;
  await north.respond(failed("discarded", "the carrier refused"));
  assert.deepEqual(finishedSteps(host), ["reserve stock", "charge card"]);

  await south.respond({ json: "track-1" });
  assert.equal(host.workflow("PlaceOrder", "o1").output.outcome, "abandoned");
  assert.deepEqual(finishedSteps(host), UNDONE);
});

test("releases the stock of an order that is cancelled before its payment", async () => {
  const host = await placeOrder(["piano"]);
  await host.deliver(CANCEL_WORKFLOW, { sessionId: "o1" });
  assert.equal(host.workflow("PlaceOrder", "o1").phase, "cancelled");
  assert.deepEqual(finishedSteps(host), ["reserve stock", "release stock"]);
});

test("does not charge an order that is cancelled while its reservation is retried", async () => {
  let status = 503;
  const json = { id: "res-1", cents: 4700, parcels, missing: [] };
  const host = new TestHost(handler, { config, http: () => ({ status, json }) });
  await host.deliver("PlaceOrder", { sessionId: "o1", json: order });
  await host.deliver(CANCEL_WORKFLOW, { sessionId: "o1" });
  status = 200;
  await host.advance(60_000);
  assert.equal(host.workflow("PlaceOrder", "o1").phase, "cancelled");
  assert.deepEqual(finishedSteps(host), ["reserve stock", "release stock"]);
});

test("retries a booking until the carrier's response has a tracking number", async () => {
  let response: object = { version: 2, booking: { tracking: "track-1" } };
  const host = new TestHost(handler, { config, http: () => ({ json: response }) });
  await host.deliver("ShipParcel", { sessionId: "o1/north", json: { parcel: parcels[0], country: "DE" } });
  assert.equal(host.workflow("ShipParcel", "o1/north").phase, "running");

  response = { tracking: "track-1" };
  await host.advance(1000);
  assert.equal(host.workflow("ShipParcel", "o1/north").output, "track-1");
});
