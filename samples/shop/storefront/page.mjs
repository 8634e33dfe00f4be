// The storefront's page. It refreshes the order's status and the daily totals every second.

const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const form = /** @type {HTMLFormElement} */ (element("form"));
const euros = new Intl.NumberFormat("en", { style: "currency", currency: "EUR" });

// The id changes only after a reply, so that trying again after an error cannot place a second order.
let nextOrder = crypto.randomUUID();
/** @type {{ customer: unknown, order: string } | undefined} */
let placed;

/**
 * @param {string} path
 * @param {object} body
 * @returns {Promise<any>}
 */
async function post(path, body = {}) {
  const response = await fetch(path, { method: "POST", body: JSON.stringify(body) });
  const result = await response.json();
  if (!response.ok) throw new Error(result.error);
  return result;
}

/** @param {Error} error */
function showError(error) {
  element("error").textContent = error.message;
}

async function place() {
  const fields = new FormData(form);
  const order = { customer: fields.get("customer"), order: nextOrder };
  const reply = await post("/place", { ...order, quantity: Number(fields.get("quantity")) });
  [placed, nextOrder] = [order, crypto.randomUUID()];
  element("error").textContent = element("status").textContent = "";
  element("reply").textContent = JSON.stringify(reply);
  element("order").hidden = false;
}

async function refresh() {
  if (placed) {
    const status = (await post("/status", placed))?.status ?? "waiting";
    element("status").textContent = status;
    element("pay").hidden = status !== "placed";
  }
  const rows = Object.entries(await post("/totals")).map(([date, cents]) =>
    Object.assign(document.createElement("li"), { textContent: `${date}: ${euros.format(cents / 100)}` }),
  );
  element("totals").replaceChildren(...rows);
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  place().catch(showError);
});
element("pay").addEventListener("click", () => post("/pay", placed).catch(showError));
for (;;) {
  await refresh().catch(showError);
  await new Promise((resolve) => setTimeout(resolve, 1000));
}
