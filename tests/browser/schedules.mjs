// The page of recurring schedules. It has its own host, so that the shared one gets no unexpected messages.

import assert from "node:assert/strict";

import { close } from "./actions.mjs";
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

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = false

[[schedule]]
name = "leap-day"
cron = "30 2 29 2 *"
timezone = "Asia/Tokyo"
entity = "work"
type = "<b>Due</b>"
`;

/** @param {{ browser: import("playwright-core").Browser }} world */
export function schedules(world) {
  test("a schedule shows its next local time, can be paused, and links a trigger to its event", async (t) => {
    const host = new Host(CONFIG, { noop: "guests/out/test-noop.wasm" });
    t.after(() => host.stop());
    await host.start();
    const page = await tab(world.browser, host, QUICK_REFRESH);
    await go(page, host, "schedules");
    const row = page.getByRole("row", { name: "leap-day" });
    await row.getByText("-02-29 02:30:00").waitFor();
    await row.getByText("<b>Due</b>").waitFor();
    // A refresh between a click's two halves would replace its target. Keyboard focus survives one.
    await row.getByRole("button", { name: "Pause leap-day" }).press("Enter");
    await page.getByLabel("Reason").fill("<i>stocktaking</i>");
    await page.getByRole("dialog").getByRole("button", { name: "Pause" }).click();
    await row.getByText("<i>stocktaking</i>").waitFor();
    await row.getByRole("button", { name: "Resume leap-day" }).press("Enter");
    await host.post("schedules/leap-day/resume", {});
    await host.post("schedules/leap-day/pause", { reason: "a colleague's" });
    await page.getByRole("dialog").getByRole("button", { name: "Resume" }).click();
    await page.getByRole("dialog").getByText("has paused it again").waitFor();
    await page.keyboard.press("Escape");
    await row.getByText("a colleague's").waitFor();
    await row.getByRole("button", { name: "Resume leap-day" }).press("Enter");
    await page.getByRole("dialog").getByRole("button", { name: "Resume" }).click();
    await row.getByText("-02-29 02:30:00").waitFor();
    await row.getByRole("button", { name: "Trigger leap-day" }).press("Enter");
    await page.getByLabel("Reason").fill("first run");
    await page.getByRole("dialog").getByRole("button", { name: "Trigger" }).click();
    await row.getByRole("link", { name: "completed" }).press("Enter");
    await page
      .locator("dd code", { hasText: /leap-day@.*-trigger-/ })
      .first()
      .waitFor();
    assert.equal((await host.get("audit")).items[0].reason, "first run");
    await close(page);
  });
}
