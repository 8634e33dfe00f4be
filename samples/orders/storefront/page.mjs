// Places an order and follows it with server-sent events. The order's id is in the address, so a reload keeps it.

/** @import { OrderView } from "./server.mjs" */

/** @type {Record<string, string>} */
const STAGE_TEXTS = {
  reserving: "Reserving your items…",
  deciding: "Some items are not in stock. Shall we ship the rest?",
  paying: "Charging your card…",
  shipping: "Booking the shipment…",
  shipped: "Shipped.",
  compensating: "Undoing the order…",
};
/** How many steps of the progress bar each stage has reached. An order in another stage has no bar. */
const STEPS_REACHED = new Map(Object.entries({ reserving: 1, deciding: 1, paying: 2, shipping: 3, shipped: 3 }));

const checkout = /** @type {HTMLFormElement} */ (element("checkout"));
const cancellation = /** @type {HTMLFormElement} */ (element("cancellation"));

// The id changes only once an order is stored, so that trying again after an error cannot place a second one.
let nextOrderId = crypto.randomUUID();
/** An order that may be stored although its response was lost. @type {object | undefined} */
let unconfirmedOrder;
/** The order that this page has placed last. It has no status until its workflow starts. @type {string | undefined} */
let placedOrderId;
/** @type {EventSource | undefined} */
let events;

/** @param {string} id */
function element(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

function currentOrderId() {
  return /^#([0-9a-f-]{36})$/.exec(location.hash)?.[1];
}

/**
 * Disables `controls`, and enables them again if the request fails.
 * @param {HTMLElement} controls @param {string} path @param {object} body
 * @returns {Promise<"stored" | "refused" | "unknown">}
 */
async function submit(controls, path, body) {
  controls.inert = true;
  element("error").textContent = "";
  let isRefused = false;
  try {
    const headers = { "content-type": "application/json" };
    const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body) });
    isRefused = response.status < 500;
    if (!response.ok) throw new Error((await response.json()).error);
    return "stored";
  } catch (error) {
    element("error").textContent = /** @type {Error} */ (error).message;
    controls.inert = false;
    return isRefused ? "refused" : "unknown";
  }
}

async function place() {
  const fields = new FormData(checkout);
  const items = fields.getAll("item").filter((item) => String(item).trim());
  const order = unconfirmedOrder ?? { items, card: fields.get("card"), country: fields.get("country") };
  const result = await submit(checkout, `/orders/${nextOrderId}/place`, order);
  // Another basket under the same id would be ignored if the first one was stored.
  unconfirmedOrder = result === "unknown" ? order : undefined;
  element("unconfirmed").hidden = !unconfirmedOrder;
  for (const field of checkout.querySelectorAll("input, select")) field.toggleAttribute("disabled", !!unconfirmedOrder);
  if (result === "stored") {
    location.hash = placedOrderId = nextOrderId;
    nextOrderId = crypto.randomUUID();
  }
}

/** @param {boolean} accept */
function decide(accept) {
  return submit(element("decision"), `/orders/${currentOrderId()}/decide`, { accept });
}

function cancel() {
  const reason = String(new FormData(cancellation).get("reason")).trim();
  return submit(cancellation, `/orders/${currentOrderId()}/cancel`, { reason });
}

/** @param {OrderView} order */
function describe({ phase, stage = "", reason }) {
  if (phase === "cancelled") return "Cancelled.";
  if (phase === "stopped") return "The shop has stopped this order. Please contact us about any payment.";
  if (phase === "unknown" && currentOrderId() !== placedOrderId) {
    return "We have no order with this id. An order that was just placed appears here once it starts.";
  }
  if (phase === "failed") return "The order is delayed by a problem on our side.";
  if (reason) return `Not completed: ${reason}`;
  return STAGE_TEXTS[stage] ?? "Waiting for the order…";
}

/** @param {string} id @param {string[]} texts */
function fillList(id, texts) {
  const items = texts.map((textContent) => Object.assign(document.createElement("li"), { textContent }));
  element(id).replaceChildren(...items);
}

/** @param {OrderView} order */
function render(order) {
  const reached = STEPS_REACHED.get(order.stage ?? "") ?? 0;
  const isRunning = order.phase === "running";
  element("status").textContent = describe(order);
  element("steps").hidden = order.stage !== undefined && reached === 0;
  for (const [index, step] of [...element("steps").children].entries()) {
    step.classList.toggle("reached", index < reached);
    if (isRunning && index === reached - 1) step.setAttribute("aria-current", "step");
    else step.removeAttribute("aria-current");
  }
  element("decision").hidden = !isRunning || order.stage !== "deciding";
  fillList("missing", order.missing);
  element("parcels").hidden = order.tracking.length === 0;
  fillList("tracking", order.tracking);
  cancellation.hidden = !isRunning || reached === 0;
}

/** @param {string} id */
function follow(id) {
  const source = new EventSource(`/orders/${id}/events`);
  source.addEventListener("message", ({ data }) => {
    /** @type {OrderView} */
    const order = JSON.parse(data);
    element("offline").hidden = true;
    render(order);
    // A failed order continues after its repair.
    if (["completed", "cancelled", "stopped"].includes(order.phase)) source.close();
  });
  source.addEventListener("error", () => (element("offline").hidden = false));
  return source;
}

function showPage() {
  const id = currentOrderId();
  events?.close();
  for (const controls of [checkout, cancellation, element("decision")]) controls.inert = false;
  cancellation.reset();
  element("error").textContent = "";
  element("offline").hidden = true;
  element("order").hidden = id === undefined;
  checkout.hidden = id !== undefined;
  if (id === undefined) return;
  element("order-id").textContent = id;
  render({ phase: "loading", stage: undefined, missing: [], tracking: [], reason: undefined });
  element("order-title").focus();
  events = follow(id);
}

checkout.addEventListener("submit", (event) => {
  event.preventDefault();
  place();
});
cancellation.addEventListener("submit", (event) => {
  event.preventDefault();
  cancel();
});
element("accept").addEventListener("click", () => decide(true));
element("decline").addEventListener("click", () => decide(false));
addEventListener("hashchange", showPage);
showPage();
