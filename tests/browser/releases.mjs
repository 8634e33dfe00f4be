// A handler's page. It has its own host, because it changes which versions run.

import assert from "node:assert/strict";
import { join } from "node:path";

import { close, confirm, toast } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, tab, test } from "./host.mjs";

const CONFIG = `
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = false

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = false

[handler.pay]
grant = ["state"]
`;

/** @param {{ browser: import("playwright-core").Browser }} world */
export function releases(world) {
  test("a handler's page shows a shadow trial, promotes it, and forces a refused rollback", async (t) => {
    // Version 1 takes only the type `wasi`; version 2 takes every type.
    const host = new Host(CONFIG, { pay: "guests/out/test-wasi.wasm" });
    t.after(() => host.stop());
    await host.start();
    const candidate = join(process.env.SPRAG_REPOSITORY, "guests/out/test-ledger.wasm");
    const deployed = host.sprag("deploy", candidate, "--name", "pay", "--shadow", "--label", "<b>next</b>");
    assert.equal(deployed.code, 0, deployed.stderr);
    await host.send("work", { id: "first", type: "wasi", body: "nap" });

    const page = await tab(world.browser, host, QUICK_REFRESH);
    await go(page, host, "handlers");
    // A refresh between a click's two halves would replace its target. Keyboard focus survives one.
    await page.getByRole("link", { name: "pay" }).press("Enter");
    await page.getByRole("row", { name: "<b>next</b>" }).getByText("shadow").waitFor();
    await page.locator("summary").first().press("Enter");
    await page.getByRole("link", { name: "first" }).waitFor();

    const reader = JSON.parse(host.sprag("token", "create", "viewer", "--role", "reader", "--json").stdout);
    const readOnly = await tab(world.browser, host, { token: reader.token });
    await go(readOnly, host, "handlers/pay");
    assert.ok(await readOnly.getByRole("button", { name: "Promote" }).isDisabled());
    await close(readOnly);

    await page.getByRole("button", { name: "Promote" }).press("Enter");
    await confirm(page, "Promote");
    await toast(page, "pay: version 2 is live");

    await go(page, host, "handlers");
    await page.getByText("sprag rollback pay --to 1").waitFor();
    await go(page, host, "handlers/pay");

    const timer = host.sprag("send", "work", "--type", "Reminder", "--at", "1d");
    assert.equal(timer.code, 0, timer.stderr);
    await page.getByRole("button", { name: "Roll back to 1" }).press("Enter");
    await page.getByRole("dialog").getByText("Reminder").waitFor();
    await confirm(page, "Roll back anyway", { reason: "wrong totals" });
    await toast(page, "pay: version 1 is live");
    const audit = (await host.get("audit")).items;
    assert.equal(audit.find((entry) => entry.verb === "rollback").reason, "wrong totals");
    await close(page);
  });
}
