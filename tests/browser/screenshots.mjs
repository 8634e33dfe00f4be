// Photographs of the console for docs/screenshots, with the shop's handlers and events.

import { copyFileSync, readFileSync } from "node:fs";
import { join } from "node:path";

import { browse, go, tab, until } from "./host.mjs";
import { shopHost } from "./storefront.mjs";

const [folder] = process.argv.slice(2);
const shop = join(process.env.SPRAG_REPOSITORY, "samples/shop");
const POISONED = JSON.parse(readFileSync(join(shop, "expected.json"), "utf8")).poisoned.event;
const VIEW = { viewport: { width: 1280, height: 800 } };

const host = shopHost();
let browser;
try {
  await host.start();
  copyFileSync(join(shop, "events.jsonl"), join(host.folder, "events.jsonl"));
  const sent = host.sprag("send", "orders", "--lines", "events.jsonl");
  if (sent.code !== 0) throw new Error(sent.stderr);
  await host.outcome(POISONED, "failed", "orders");
  await until("the shop has nothing more to do", async () => (await host.get("endpoints")).items.every((it) => it.active === 0 && it.scheduled === 0));
  browser = await browse();
  const { items: [undeliverable] } = await host.get("events?outcome=dead-lettered");
  const { nodes: [{ event: order }] } = await host.get(`events/${undeliverable.event_id}/flow`);
  const shots = [
    ["flow", `events/${order.event_id}?endpoint=orders`, ".flow"], ["map", "overview", ".map"],
    ["overview", "overview", ".chart"], ["events", "events?endpoint=orders", "tbody tr"], ["event", `events/${POISONED}?endpoint=orders`, ".timeline"],
    ["sessions", "sessions?blocked=true", "tbody tr"], ["groups", "groups", "tbody tr"], ["overview-dark", "overview", ".chart", "dark"], ["narrow", "events", "tbody tr", "light", { viewport: { width: 390, height: 760 } }],
  ];
  for (const [name, path, sign, colorScheme = "light", view = VIEW] of shots) {
    const page = await tab(browser, host, { ...view, colorScheme });
    await go(page, host, path);
    await page.locator(sign).first().waitFor();
    const subject = name === "map" ? page.locator("section:has(.map)") : page;
    await subject.screenshot({ path: join(folder, `${name}.png`), animations: "disabled", caret: "hide" });
    await page.context().close();
    console.log(`${name}.png`);
  }
} finally {
  await browser?.close();
  await host.stop();
}
