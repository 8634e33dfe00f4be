// A fake payment provider. It sends the webhook that Stripe would send when the customer has confirmed a payment.

import { createHmac } from "node:crypto";
import { readFile } from "node:fs/promises";

const secret = (await readFile(new URL("../webhook-secret.txt", import.meta.url), "utf8")).trim();

/**
 * @param {string} url Sprag's address
 * @param {string} customer
 * @param {string} order
 * @returns {Promise<void>}
 */
export async function confirmPayment(url, customer, order) {
  const data = { object: { object: "payment_intent", metadata: { customer, order } } };
  const body = JSON.stringify({ id: `evt_${order}`, type: "payment_intent.succeeded", data });
  const time = Math.floor(Date.now() / 1000);
  const signature = createHmac("sha256", secret).update(`${time}.${body}`).digest("hex");
  const headers = { "content-type": "application/json", "stripe-signature": `t=${time},v1=${signature}` };
  const response = await fetch(`${url}/ingress/stripe`, { method: "POST", headers, body });
  if (!response.ok) throw new Error(`the webhook was refused: ${await response.text()}`);
}
