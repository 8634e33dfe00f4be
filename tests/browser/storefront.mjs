// The shop sample as its README runs it: a call, a query, a webhook and a schedule, from the storefront's page.

import assert from "node:assert/strict";
import { copyFileSync, readFileSync } from "node:fs";
import { join } from "node:path";

import { Host, tab, test } from "./host.mjs";
import { LISTENERS, startServer, storefrontEnvironment } from "./samples.mjs";

const shop = join(process.env.SPRAG_REPOSITORY, "samples/shop");

// `project` is a built shop, relative to the repository. `edit` changes its configuration.
export function shopHost(edit = (config) => config) {
  const handlers = ["orders", "payments", "shipping"].map((name) => [name, `samples/shop/handlers/${name}.wasm`]);
  const config = edit(readFileSync(join(shop, "sprag.toml"), "utf8"));
  const host = new Host(LISTENERS + config, Object.fromEntries(handlers));
  copyFileSync(join(shop, "webhook-secret.txt"), join(host.folder, "webhook-secret.txt"));
  return host;
}

export function storefront(world) {
  test("storefront: an order is placed, paid and counted in the daily total", async (t) => {
    // No timeout can decline the payment, and the day ends every second.
    const host = shopHost((config) =>
      config.replace("timeout_seconds = 30", "timeout_seconds = 3600").replace("59 23 * * *", "* * * * * *"),
    );
    t.after(() => host.stop());
    await host.start();
    const server = await startServer(join(shop, "storefront/server.mjs"), storefrontEnvironment(host, "SHOP_TOKEN"));
    t.after(() => server.stop());

    const page = await tab(world.browser, host, { token: null });
    t.after(() => page.context().close());
    await page.goto(server.address);
    await page.getByLabel("Customer").fill("<b>Zoë & Co</b>/1+1");
    await page.getByLabel("Packets").fill("3");
    await page.getByRole("button", { name: "Place order" }).click();
    await page.locator("#status", { hasText: "placed" }).waitFor();
    const reply = JSON.parse(await page.locator("#reply").textContent());
    assert.equal(reply.status, "placed");
    assert.equal((await host.outcome(reply.order, "completed", "orders")).session, "<b>Zoë & Co</b>/1+1");

    await page.getByRole("button", { name: "Confirm payment" }).click();
    await page.locator("#status", { hasText: "paid" }).waitFor();
    await page.locator("#totals li", { hasText: /^\d{4}-\d\d-\d\d: €29\.70$/ }).waitFor();
    assert.deepEqual([await page.locator("#error").textContent(), page.wrong], ["", []]);
  });
}
