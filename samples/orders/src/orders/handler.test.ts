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
const PAID = ["reserve stock", "charge card", "prepare parcel", "prepare parcel"];
const UNDONE = [...PAID, "undo prepare parcel", "undo prepare parcel", "undo charge card", "undo reserve stock"];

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
  assert.deepEqual(finishedSteps(host), PAID);
});

test("compensates for a failed shipment only when the other one has ended", async () => {
  const host = await placeOrder([]);
  const [north, south] = host.workflow("PlaceOrder", "o1").calls;
  await north.respond(failed("discarded", "the carrier refused"));
  assert.deepEqual(finishedSteps(host), PAID);

  await south.respond({ json: "track-1" });
  assert.equal(host.workflow("PlaceOrder", "o1").output.outcome, "abandoned");
  assert.deepEqual(finishedSteps(host), UNDONE);
});

test("releases the stock of an order that is cancelled before its payment", async () => {
  const host = await placeOrder(["piano"]);
  await host.deliver(CANCEL_WORKFLOW, { sessionId: "o1" });
  assert.equal(host.workflow("PlaceOrder", "o1").phase, "cancelled");
  assert.deepEqual(finishedSteps(host), ["reserve stock", "undo reserve stock"]);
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
  assert.deepEqual(finishedSteps(host), ["reserve stock", "undo reserve stock"]);
});

test("cancels a booking whose responses were lost, whether the shipment gives up or is cancelled", async () => {
  for (const isCancelled of [false, true]) {
    const booked = new Set<string>();
    const http: HostOptions["http"] = (request) => {
      if (request.url.endsWith("/cancellations")) booked.delete(request.json().parcel);
      if (!request.url.endsWith("/bookings")) return { json: { id: "id-1", cents: 4700, parcels, missing: [] } };
      booked.add(request.json().parcel);
      return new Error("the connection was reset");
    };
    const host = new TestHost(handler, { config, http, endpoint: "orders" });
    await host.deliver("PlaceOrder", { sessionId: "o1", json: order });
    assert.deepEqual([...booked].sort(), ["o1/north", "o1/south"]);

    if (isCancelled) await host.deliver(CANCEL_WORKFLOW, { sessionId: "o1" });
    await host.advance(3_700_000);
    assert.equal(host.workflow("PlaceOrder", "o1").phase, isCancelled ? "cancelled" : "completed");
    assert.deepEqual([...booked], []);
    assert.deepEqual(finishedSteps(host), UNDONE);
  }
});

test("shows that it compensates until the last undo has finished", async () => {
  const host = await placeOrder(["piano"]);
  host.http = () => ({ status: 503 });
  await host.deliver("CustomerDecided", { sessionId: "o1", json: { accept: false } });
  assert.deepEqual(host.workflow("PlaceOrder", "o1").status, { stage: "compensating" });

  host.http = () => ({ json: {} });
  await host.advance(60_000);
  assert.deepEqual(host.workflow("PlaceOrder", "o1").status, { stage: "abandoned" });
});

test("keeps waiting after a decision that is not JSON", async () => {
  const host = await placeOrder(["piano"]);
  await host.deliver("CustomerDecided", { sessionId: "o1", body: "{" });
  assert.deepEqual(host.workflow("PlaceOrder", "o1").waitingFor, ["receive CustomerDecided"]);
  assert.deepEqual(finishedSteps(host), ["reserve stock"]);
});

test("undoes the order and fails after a bug", async () => {
  const host = await placeOrder(["piano"]);
  await host.deliver("CustomerDecided", { sessionId: "o1", json: null });
  assert.equal(host.workflow("PlaceOrder", "o1").phase, "failed");
  assert.deepEqual(finishedSteps(host), ["reserve stock", "undo reserve stock"]);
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
