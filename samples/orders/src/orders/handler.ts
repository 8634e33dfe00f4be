// An order is shipped completely, or everything that it has done so far is undone.

import { carrier, inventory, payment, type Order, type Shipment } from "./providers.js";
import { Failure, discard, failed, handler, reply, type Message } from "./sprag/index.js";
import { workflow, workflowProgress, type WorkflowContext } from "./sprag/workflow.js";

const HOUR = 3_600_000;

type OrderContext = WorkflowContext<"CustomerDecided">;

export const { describe, handle } = handler({
  PlaceOrder: workflow({ receives: ["CustomerDecided"] }, placeOrder),
  ShipParcel: workflow(shipParcel),
  OrderStatus() {
    reply({ eventType: "OrderStatus", json: workflowProgress("PlaceOrder") ?? null });
  },
});

async function placeOrder(w: OrderContext, message: Message) {
  const order = message.json<Order>();
  try {
    // After any error, including a bug, the scope runs the undos of its steps before it throws.
    const tracking = await w.scope((w) =>
      fulfil(w, order).catch((error) => {
        w.setStatus({ stage: "compensating" });
        throw error;
      }),
    );
    w.setStatus({ stage: "shipped" });
    return { outcome: "shipped", tracking };
  } catch (error) {
    w.setStatus({ stage: "abandoned" });
    // A cancellation ends the workflow as cancelled. A bug fails it, so that an operator sees it.
    if (!isFailure(error)) throw error;
    return { outcome: "abandoned", kind: error.kind, reason: error.message };
  }
}

/** Returns the tracking numbers. */
async function fulfil(w: OrderContext, order: Order): Promise<string[]> {
  w.setStatus({ stage: "reserving" });
  const reservation = await w.step("reserve stock", (key) => inventory.reserve(order, key), {
    undo: (key, { id }) => inventory.release(id, key),
  });
  if (reservation.parcels.length === 0) throw failed("sold-out", "nothing is in stock");

  if (reservation.missing.length > 0) {
    w.setStatus({ stage: "deciding", missing: reservation.missing });
    const decision = await w.receive("CustomerDecided", { timeout: 24 * HOUR });
    if (!decision) throw failed("undecided", "the customer did not decide in time");
    if (!decision.json<{ accept: boolean }>().accept) throw failed("declined", "the customer declined");
  }

  w.setStatus({ stage: "paying" });
  await w.step("charge card", (key) => payment.charge(order, reservation.cents, key), {
    undo: (key, { id }) => payment.refund(id, key),
  });

  // Only a successful call is undone, but a shipment that gives up or is cancelled may have been booked too. So a step
  // without an effect declares each undo in advance. The carrier ignores the cancellation of an unknown parcel.
  for (const { id } of reservation.parcels) {
    const undo = (key: string) => carrier.cancel(id, key);
    await w.step("prepare parcel", (_key: string, id: string) => id, { args: [id], undo });
  }

  w.setStatus({ stage: "shipping" });
  const shipments = reservation.parcels.map((parcel) => {
    const shipment: Shipment = { parcel, country: order.country };
    return w.call<string>("orders", { type: "ShipParcel", session: parcel.id, json: shipment });
  });
  // With Promise.all alone, the first failure would cancel the other shipments.
  await Promise.allSettled(shipments);
  return Promise.all(shipments);
}

/** Returns the tracking number. Each parcel has its own session, so an order's parcels are booked in parallel. */
async function shipParcel(w: WorkflowContext<never>, message: Message) {
  const shipment = message.json<Shipment>();
  try {
    const booking = await w.step("book parcel", (key) => carrier.book(shipment, key), { giveUpAfter: HOUR });
    return booking.tracking;
  } catch (error) {
    // This fails the order's call, and leaves no failed event for an operator.
    if (isFailure(error)) return discard(error.message);
    throw error;
  }
}

/** Whether the error comes from a failed step, a failed call or `failed(...)`. */
function isFailure(error: unknown): error is Failure {
  return error instanceof Failure && error.kind !== undefined;
}
