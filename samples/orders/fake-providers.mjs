// The inventory, the payment provider and the carrier, in one server. It prints each effect, and keeps no data on disk.
//
// After `POST /carrier/break`, the carrier answers bookings with 200 and an unexpected JSON shape, until
// `POST /carrier/recover`.

import { createServer } from "node:http";
import { json } from "node:stream/consumers";

const PORT = Number(process.env.PROVIDERS_PORT ?? 8091);
const CATALOGUE = new Map([
  ["book", { warehouse: "north", cents: 1200 }],
  ["lamp", { warehouse: "south", cents: 3500 }],
]);

/** @typedef {{ status: number, body: object }} Reply */

/** @type {Map<string, (request: any) => Reply>} */
const routes = new Map(
  Object.entries({
    "/inventory/reservations": reserve,
    "/inventory/releases": () => accept({}),
    "/payment/charges": charge,
    "/payment/refunds": () => accept({}),
    "/carrier/bookings": book,
    "/carrier/cancellations": () => accept({}),
  }),
);

/** @type {Map<string, Reply>} */
const repliesByKey = new Map();
let isCarrierBroken = false;

/** @type {(body: object) => Reply} */
function accept(body) {
  return { status: 200, body };
}

/** @type {(status: number, error: string) => Reply} */
function refuse(status, error) {
  return { status, body: { error } };
}

/** @type {(request: { order: string, items: string[] }) => Reply} */
function reserve({ order, items }) {
  /** @type {Map<string, string[]>} */
  const parcels = new Map();
  const missing = [];
  let cents = 0;
  for (const item of items) {
    const stock = CATALOGUE.get(item);
    if (stock) {
      const id = `${order}/${stock.warehouse}`;
      parcels.set(id, [...(parcels.get(id) ?? []), item]);
      cents += stock.cents;
    } else {
      missing.push(item);
    }
  }
  return accept({ id: `res-${order}`, cents, parcels: [...parcels].map(([id, items]) => ({ id, items })), missing });
}

/** @type {(request: { order: string, card: string }) => Reply} */
function charge({ order, card }) {
  return card === "tok_declined" ? refuse(402, "the card was declined") : accept({ id: `ch-${order}` });
}

/** @type {(request: { parcel: string, items: string[], country: string }) => Reply} */
function book({ parcel, items, country }) {
  if (country === "AQ") return refuse(503, "try again later");
  if (country === "IS" && items.includes("lamp")) return refuse(422, "lamps cannot be sent to Iceland");
  return accept({ tracking: `track-${parcel}` });
}

/** @type {(path: string, key: string, request: unknown) => Reply} */
function applyOnce(path, key, request) {
  const route = routes.get(path);
  if (!route) return refuse(404, "no such route");
  const earlier = repliesByKey.get(key);
  if (earlier) return earlier;
  const reply = route(request);
  if (reply.status < 500) repliesByKey.set(key, reply);
  console.log(reply.status, path, JSON.stringify(request));
  return reply;
}

/** @type {(request: import("node:http").IncomingMessage) => Promise<Reply>} */
async function answer(request) {
  const path = request.url ?? "";
  if (request.method !== "POST") return refuse(405, "use POST");
  if (path === "/carrier/break" || path === "/carrier/recover") {
    isCarrierBroken = path === "/carrier/break";
    return accept({ broken: isCarrierBroken });
  }
  const key = request.headers["idempotency-key"];
  if (typeof key !== "string") return refuse(400, "the Idempotency-Key header is missing");
  const reply = applyOnce(path, key, await json(request));
  // The booking itself is stored as usual, so a retry with its key gets the expected shape after the recovery.
  const isReshaped = isCarrierBroken && path === "/carrier/bookings" && reply.status === 200;
  return isReshaped ? accept({ version: 2, booking: reply.body }) : reply;
}

const server = createServer(async (request, response) => {
  const { status, body } = await answer(request).catch((error) => refuse(400, String(error)));
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
});
server.listen(PORT, "127.0.0.1", () => {
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  console.log(`the providers listen on http://127.0.0.1:${port}`);
});
