// A storefront for the shop. The application token stays on this server; the browser never talks to Sprag.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

// Outside this repository, install the package and import from "@sprag/client".
import { CallFailed, CallPending, Sprag } from "../../../host/clients/typescript/index.js";
import { confirmPayment } from "./fake-provider.mjs";

const { SPRAG_URL: url = "http://127.0.0.1:8080", SHOP_TOKEN: token, PORT: port = "3000" } = process.env;
if (!token) throw new Error("set SHOP_TOKEN to the output of `sprag token create shop --role app --entity orders`");
const sprag = new Sprag({ url, token });

const TEA = { sku: "TEA-SENCHA-100", cents: 990 };
const FILES = new Map([
  ["/", ["index.html", "text/html"]],
  ["/page.mjs", ["page.mjs", "text/javascript"]],
]);

/** @typedef {{ customer: string, order: string, quantity: number }} Form */

/** @type {Record<string, (form: Form) => Promise<unknown>>} */
const ROUTES = {
  "/place": ({ customer, order, quantity }) => {
    if (typeof customer !== "string" || !customer.trim()) throw new RangeError("enter a customer");
    if (!/^[0-9a-f-]{36}$/.test(order)) throw new RangeError("the order's id must be a UUID");
    if (!Number.isInteger(quantity) || quantity < 1 || quantity > 99) throw new RangeError("order 1 to 99 packets");
    const items = [{ ...TEA, quantity }];
    const body = { order, items, total_cents: quantity * TEA.cents, card: "tok_pending", country: "DE" };
    // The order's id is the message id, so a form that is submitted twice places one order.
    return sprag.call("orders", { type: "OrderPlaced", session: customer, id: order, body });
  },
  "/status": ({ customer, order }) =>
    sprag.query("orders", { type: "OrderStatus", session: customer, body: { order } }),
  "/totals": () => sprag.query("orders", { type: "DailyTotals" }),
  "/pay": ({ customer, order }) => confirmPayment(url, customer, order),
};

/**
 * @param {import("node:http").IncomingMessage} request
 * @returns {Promise<[status: number, result: unknown]>}
 */
async function respond(request) {
  const route = request.method === "POST" && ROUTES[request.url ?? ""];
  if (!route) return [404, { error: "not found" }];
  try {
    return [200, await route(/** @type {Form} */ (await json(request)))];
  } catch (error) {
    // The order is stored, and runs when the customer's earlier orders have.
    if (error instanceof CallPending) return [200, { order: error.messageId, status: "waiting" }];
    if (error instanceof CallFailed) return [422, { error: error.text }];
    if (error instanceof RangeError || error instanceof SyntaxError) return [400, { error: error.message }];
    console.error(error);
    return [502, { error: "the shop is not available; try again" }];
  }
}

const server = createServer(async (request, response) => {
  const [file, type] = FILES.get(request.url ?? "") ?? [];
  if (file)
    return response.writeHead(200, { "content-type": type }).end(await readFile(new URL(file, import.meta.url)));
  const [status, result] = await respond(request);
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(result ?? null));
});
await once(server.listen(Number(port), "127.0.0.1"), "listening");
console.log(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`);
