// The order sample with its fake providers: an operator repairs a stuck order while the storefront follows it.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";

import { close, confirm, toast } from "./actions.mjs";
import { Host, go, loaded, tab, test, until } from "./host.mjs";
import { LISTENERS, startServer, storefrontEnvironment } from "./samples.mjs";

const sample = join(process.env.SPRAG_REPOSITORY, "samples/orders");

// `carrier("break")` makes the fake carrier answer with an unexpected shape, until `carrier("recover")`.
export async function startOrderSample() {
  const providers = await startServer(join(sample, "fake-providers.mjs"), { PROVIDERS_PORT: "0" });
  const config = readFileSync(join(sample, "sprag.toml"), "utf8");
  let host;
  const stop = async () => {
    providers.stop();
    await host?.stop();
  };
  const carrier = async (command) => {
    const response = await fetch(`${providers.address}/carrier/${command}`, { method: "POST" });
    assert.equal(response.status, 200);
  };
  try {
    host = new Host(LISTENERS + config.replaceAll("127.0.0.1:8091", new URL(providers.address).host), {
      orders: "samples/orders/handlers/orders.wasm",
    });
    await host.start();
  } catch (error) {
    await stop();
    throw error;
  }
  return { host, carrier, stop };
}

export function orders(world) {
  test("order sample: an operator finds the carrier's response and repairs the order", async (t) => {
    const { host, carrier, stop } = await startOrderSample();
    t.after(stop);
    const backend = await startServer(
      join(sample, "storefront/server.mjs"),
      storefrontEnvironment(host, "ORDERS_TOKEN"),
    );
    t.after(() => backend.stop());
    await carrier("break");

    const storefront = await tab(world.browser, host, { token: null });
    const orderRequests = [];
    storefront.on("request", (request) => {
      const [, action] = /\/orders\/[^/]+\/(\w+)$/.exec(request.url()) ?? [];
      if (action) orderRequests.push(action);
    });
    const status = storefront.getByRole("status", { name: "Order status" });
    await storefront.goto(backend.address);
    await storefront.getByRole("button", { name: "Place order" }).click();
    await status.getByText("Booking the shipment").waitFor();
    const order = await storefront.locator("#order-id").textContent();
    const parcel = `${order}/north`;
    await until("the shipment keeps failing", async () => (await host.get("workflows?status=failing")).items[0]);

    const page = await tab(world.browser, host);
    await go(page, host, "overview");
    assert.match(await page.locator(".tile.bad", { hasText: "Failures open" }).innerText(), /1\s+1 failing workflow/);
    await go(page, host, "groups");
    await page.getByText("A step keeps failing in 1 workflow.").waitFor();

    // From the order's id, the response is two clicks away.
    await page.keyboard.press("/");
    await page.keyboard.insertText(order);
    await page.keyboard.press("Enter");
    await page.getByRole("list", { name: "Matches" }).getByRole("link").first().click();
    await loaded(page, /#\/sessions\//);
    const firstWait = page.getByRole("region", { name: "Waiting for" }).getByRole("listitem").first();
    assert.match(await firstWait.innerText(), /book parcel.*no tracking number.*since \d\d:\d\d:\d\d/s);
    await firstWait.getByRole("link", { name: "See the failed try" }).click();
    await loaded(page, /#\/events\//);
    const response = page.getByLabel("Response body");
    assert.deepEqual(JSON.parse(await response.innerText()), { version: 2, booking: { tracking: `track-${parcel}` } });
    assert.match(await page.getByRole("list", { name: "HTTP requests" }).innerText(), /^200 POST \S+\/bookings/);
    assert.equal(await page.locator(".facts > div", { hasText: "Outcome" }).locator("dd").innerText(), "try failed");

    // The carrier recovers during a pause, so that the step's own next try cannot end the failure before the retry.
    assert.equal((await host.post("endpoints/orders/pause", { reason: "hold the next try" })).status, 200);
    await page.getByRole("button", { name: "Retry the workflow…" }).click();
    await page.getByRole("list", { name: "Included" }).getByText(parcel).waitFor();
    await confirm(page, "Retry 1 workflow", { reason: "the carrier has recovered" });
    await toast(page, "Retry 1 workflow: still open");
    assert.equal(await status.textContent(), "Booking the shipment…");
    await carrier("recover");
    assert.equal((await host.post("endpoints/orders/resume", {})).status, 200);

    await status.getByText("Shipped.").waitFor();
    await toast(page, "Retry 1 workflow: completed");
    assert.equal(await storefront.locator("#tracking").innerText(), `track-${parcel}`);
    assert.deepEqual(orderRequests, ["place", "events"], "one stream follows the order, without polling");
    await until("the retry is audited", async () =>
      (await host.get("audit")).items.some(({ reason }) => reason === "the carrier has recovered"),
    );

    await page.getByRole("link", { name: "Timeline" }).click();
    await loaded(page, /#\/workflows\//);
    const step = page.getByRole("list", { name: "Operations" }).getByRole("listitem");
    assert.match(await step.innerText(), /step book parcel.*track-.*completed\s+\d+ tries/s);
    await close(page);
    await close(storefront);
  });

  test("order sample: the storefront says what became of a lost, a stopped and an unknown order", async (t) => {
    const { host, stop } = await startOrderSample();
    t.after(stop);
    const environment = storefrontEnvironment(host, "ORDERS_TOKEN");
    const backend = await startServer(join(sample, "storefront/server.mjs"), environment);
    t.after(() => backend.stop());
    const page = await tab(world.browser, host, { token: null });
    const status = page.getByRole("status", { name: "Order status" });
    await page.goto(`${backend.address}/#00000000-0000-4000-8000-000000000000`);
    await status.getByText("We have no order with this id").waitFor();

    await page.getByRole("link", { name: "Place another order" }).click();
    await page.getByLabel("Piano").check();
    const loseResponse = (route) => route.fetch().then(() => route.abort());
    await page.route("**/place", loseResponse, { times: 1 });
    await page.getByRole("button", { name: "Place order" }).click();
    await page.getByText("We do not know whether this order was placed").waitFor();
    assert.ok(await page.getByLabel("Lamp", { exact: false }).first().isDisabled());
    await page.getByRole("button", { name: "Place order" }).click();
    await status.getByText("Some items are not in stock").waitFor();
    assert.equal((await host.get("workflows/counts?type=PlaceOrder")).total, 1);

    // The function does not expect this decision, and fails.
    const order = await page.locator("#order-id").textContent();
    await host.send("orders", { session: order, type: "CustomerDecided", body: "null" });
    await status.getByText("The order is delayed").waitFor();
    const cancelled = host.sprag("workflows", "cancel", "--session", order, "--force", "--reason", "test", "--yes");
    assert.equal(cancelled.code, 0, cancelled.stderr);
    await status.getByText("The shop has stopped this order").waitFor();
    await close(page);
  });
}
