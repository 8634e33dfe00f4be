// An order is shipped completely, or everything that it has done so far is undone.

import { carrier, inventory, payment, type Order, type Shipment } from "./providers.js";
import { Failure, discard, failed, handler, reply, type Message } from "./sprag/index.js";
import { Cancelled, workflow, workflowProgress, type WorkflowContext } from "./sprag/workflow.js";

const HOUR = 3_600_000;

// These steps run even in a cancelled order, and are retried until the provider answers. Compensation needs that. So
// does a request whose response was lost: it may have taken effect, and the order must know what to undo.
const UNTIL_ANSWERED = { cancellable: false };

type OrderContext = WorkflowContext<"CustomerDecided">;
type Compensation = { name: string; run: (key: string) => void };

export const { describe, handle } = handler({
  PlaceOrder: workflow({ receives: ["CustomerDecided"] }, placeOrder),
  ShipParcel: workflow(shipParcel),
  OrderStatus() {
    reply({ eventType: "OrderStatus", json: workflowProgress("PlaceOrder") ?? null });
  },
});

async function placeOrder(w: OrderContext, message: Message) {
  const compensations: Compensation[] = [];
  try {
    const tracking = await fulfil(w, message.json<Order>(), compensations);
    w.setStatus({ stage: "shipped" });
    return { outcome: "shipped", tracking };
  } catch (error) {
    // A bug fails the workflow, which continues after a fix and a resubmission. Nothing is undone for it.
    if (!(error instanceof Cancelled || isFailure(error))) throw error;
    w.setStatus({ stage: "compensating" });
    for (const { name, run } of compensations.reverse()) await w.step(name, run, UNTIL_ANSWERED);
    w.setStatus({ stage: "abandoned" });
    if (error instanceof Cancelled) throw error;
    return { outcome: "abandoned", kind: error.kind, reason: error.message };
  }
}

/** Returns the tracking numbers. For each effect, it adds the step that undoes it to `compensations`. */
async function fulfil(w: OrderContext, order: Order, compensations: Compensation[]): Promise<string[]> {
  w.setStatus({ stage: "reserving" });
  const reservation = await w.step("reserve stock", (key) => inventory.reserve(order, key), UNTIL_ANSWERED);
  compensations.push({ name: "release stock", run: (key) => inventory.release(reservation.id, key) });
  if (reservation.parcels.length === 0) throw failed("sold-out", "nothing is in stock");

  if (reservation.missing.length > 0) {
    w.setStatus({ stage: "deciding", missing: reservation.missing });
    const decision = await w.receive("CustomerDecided", { timeout: 24 * HOUR });
    if (!decision) throw failed("undecided", "the customer did not decide in time");
    if (!decision.json<{ accept: boolean }>().accept) throw failed("declined", "the customer declined");
  }

  // The charge is shielded, so this stops an order that was cancelled during its reservation.
  await w.sleep(0);
  w.setStatus({ stage: "paying" });
  const charge = await w.step("charge card", (key) => payment.charge(order, reservation.cents, key), UNTIL_ANSWERED);
  compensations.push({ name: "refund charge", run: (key) => payment.refund(charge.id, key) });

  w.setStatus({ stage: "shipping" });
  const shipments = reservation.parcels.map((parcel) => {
    // A shipment that fails may still have been booked. The carrier ignores the cancellation of an unknown parcel.
    compensations.push({ name: "cancel booking", run: (key) => carrier.cancel(parcel.id, key) });
    const shipment: Shipment = { parcel, country: order.country };
    return w.call<string>("orders", { type: "ShipParcel", session: parcel.id, json: shipment });
  });
  // Promise.all alone would start to compensate while other parcels are still being booked.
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
