// Photographs of the console for docs/screenshots, with the shop's handlers and events, and with stuck orders of the order sample.

import { copyFileSync, readFileSync } from "node:fs";
import { join } from "node:path";

import { browse, go, tab, until } from "./host.mjs";
import { startOrderSample } from "./orders.mjs";
import { shopHost } from "./storefront.mjs";

const [folder] = process.argv.slice(2);
const shop = join(process.env.SPRAG_REPOSITORY, "samples/shop");
const POISONED = JSON.parse(readFileSync(join(shop, "expected.json"), "utf8")).poisoned.event;
const VIEW = { viewport: { width: 1280, height: 800 } };

const host = shopHost();
let browser;
let sample;

async function photograph(host, shots) {
  for (const [name, path, sign] of shots) {
    const page = await tab(browser, host, { ...VIEW, colorScheme: "light" });
    await go(page, host, path);
    await page.locator(sign).first().waitFor();
    const subject = name === "map" ? page.locator("section:has(.map)") : page;
    await subject.screenshot({ path: join(folder, `${name}.png`), animations: "disabled", caret: "hide" });
    await page.context().close();
    console.log(`${name}.png`);
  }
}

// Two orders ship, several wait for their customer, and `o4` is stuck at the carrier.
async function stuckOrderShots({ host, carrier }) {
  const order = (id, ...items) => ({ id, session: id, type: "PlaceOrder", body: { id, items, card: "tok_visa", country: "DE" } });
  await host.send("orders", order("o1", "book"), order("o2", "book", "lamp"), ...["o3", "o4", "o5", "o6", "o7"].map((id) => order(id, "book", "lamp", "piano")));
  await until("two orders have shipped", async () => (await host.get("workflows/counts?type=PlaceOrder&status=completed")).total === 2);
  await carrier("break");
  await host.send("orders", { session: "o4", type: "CustomerDecided", body: { accept: true } });
  const [parcel] = await until("both parcels keep failing", async () => {
    const { items } = await host.get("workflows?status=failing");
    return items.length === 2 && items;
  });
  return [
    ["session", "sessions/o4", ".wait"], ["recording", `events/${parcel.event_id}?endpoint=orders`, ".entries pre"],
    ["workflow", "workflows/o4?type=PlaceOrder&endpoint=orders", ".operations"], ["workflows", "workflows", "tbody tr"],
  ];
}

try {
  await host.start();
  copyFileSync(join(shop, "events.jsonl"), join(host.folder, "events.jsonl"));
  const sent = host.sprag("send", "orders", "--file", "events.jsonl");
  if (sent.code !== 0) throw new Error(sent.stderr);
  await host.outcome(POISONED, "failed", "orders");
  await until("the shop has nothing more to do", async () => (await host.get("endpoints")).items.every((it) => it.active === 0 && it.scheduled === 0));
  browser = await browse();
  const { items: [undeliverable] } = await host.get("events?outcome=dead-lettered");
  const { nodes: [{ event: order }] } = await host.get(`events/${undeliverable.event_id}/flow`);
  const shots = [
    ["flow", `events/${order.event_id}?endpoint=orders`, ".flow"], ["map", "overview", ".map"],
    ["overview", "overview", ".chart"], ["event", `events/${POISONED}?endpoint=orders`, ".timeline"],
    ["groups", "groups", "tbody tr"],
  ];
  await photograph(host, shots);

  sample = await startOrderSample();
  await photograph(sample.host, await stuckOrderShots(sample));
} finally {
  await browser?.close();
  await Promise.all([host.stop(), sample?.stop()]);
}
