// The providers' HTTP APIs. Each request carries its step's key, so a provider applies a repeated request only once.

import * as config from "./sprag/config.js";
import * as http from "./sprag/http.js";
import { failed } from "./sprag/index.js";

export type Order = { id: string; items: string[]; card: string; country: string };
export type Parcel = { id: string; items: string[] };
export type Reservation = { id: string; cents: number; parcels: Parcel[]; missing: string[] };
export type Shipment = { parcel: Parcel; country: string };

export const inventory = {
  reserve: ({ id, items }: Order, key: string) =>
    post<Reservation>("inventory", "reservations", { order: id, items }, key),
  release: (reservation: string, key: string) => post("inventory", "releases", { reservation }, key),
};

export const payment = {
  charge: ({ id, card }: Order, cents: number, key: string) =>
    post<{ id: string }>("payment", "charges", { order: id, card, cents }, key),
  refund: (charge: string, key: string) => post("payment", "refunds", { charge }, key),
};

export const carrier = {
  book({ parcel, country }: Shipment, key: string) {
    const request = { parcel: parcel.id, items: parcel.items, country };
    const booking = post<{ tracking?: unknown } | null>("carrier", "bookings", request, key);
    // An ordinary error retries the step, so the shipment continues once the carrier or this code is fixed.
    if (typeof booking?.tracking !== "string") throw new Error(`no tracking number in ${JSON.stringify(booking)}`);
    return { tracking: booking.tracking };
  },
  cancel: (parcel: string, key: string) => post("carrier", "cancellations", { parcel }, key),
};

/** The step is retried after a connection error or a status such as 503. A refusal, such as 402, fails it. */
function post<Response>(provider: string, path: string, json: object, key: string): Response {
  const response = http.post(`${config.get(provider)}/${path}`, { headers: { "Idempotency-Key": key }, json });
  if (response.status === 402) throw failed("card-declined", "the card was declined");
  return response.success().json();
}
