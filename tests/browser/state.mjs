// The state page, and the previews of a resubmit and of a repair.

import assert from "node:assert/strict";

import { close, confirm, event, toast } from "./actions.mjs";
import { go, tab, test } from "./host.mjs";

export function state(world) {
  test("state is added, edited and deleted, and a stale edit is rejected", async () => {
    const { host } = world;
    const key = "page/<b>&#";
    const stored = () => host.get(`state/value?key=${encodeURIComponent(key)}`);
    const page = await tab(world.browser, host);
    const click = (name) => page.getByRole("button", { name, exact: true }).click();
    await go(page, host, "state?prefix=page/");
    await click("Add a key…");
    await confirm(page, "Save", { Endpoint: "other", Key: key, Value: "<i>1</i>", "Time to live": "1h" });
    await click(`View ${key}`);
    assert.equal(await page.getByLabel("Value").textContent(), "<i>1</i>");
    await click("Close");

    await click(`Edit ${key}`);
    await page.getByRole("dialog").getByLabel("Encoding").waitFor();
    assert.equal(host.sprag("state", "set", key, "newer", "--force").code, 0);
    await confirm(page, "Save", { Value: "stale" });
    await page.getByRole("alert").getByText("nothing was changed").waitFor();
    assert.equal((await stored()).value, "newer");
    await click("Close");

    await click(`Edit ${key}`);
    await confirm(page, "Save", { Value: "/wA=", Encoding: "base64" });
    await page.getByText("2 bytes").waitFor();
    const { endpoint, value_base64: base64, expires_at: expiry } = await stored();
    assert.deepEqual([endpoint, base64, typeof expiry], ["other", "/wA=", "string"]);
    await click(`Delete ${key}`);
    await confirm(page, "Delete");
    await toast(page, "Deleted");
    await page.getByText("No keys").waitFor();
    await close(page);
  });

  test("a resubmit is previewed on the current state without committing", async () => {
    const { host } = world;
    // The handler traps on a value that is not UTF-8.
    await host.post("state/set", { endpoint: "other", key: "event/preview", version: 0, value_base64: "/w==" });
    await host.send("other", { id: "preview", session: "preview", type: "Work", body: "ok" });
    await host.outcome("preview", "failed", "other");
    const page = await event(world, "preview", "other");
    const start = page.getByRole("button", { name: "Preview resubmit" });
    await start.click();
    await page.getByText("The preview failed").waitFor();

    assert.equal(host.sprag("state", "set", "event/preview", "41", "--force").code, 0);
    await start.click();
    await page.getByText("The preview succeeded").waitFor();
    assert.equal(await page.locator("tr", { hasText: "event/preview" }).locator("pre").textContent(), "42");
    assert.equal(host.sprag("state", "get", "event/preview").stdout, "41");
    assert.equal((await host.outcome("preview", "failed", "other")).attempts, 1);
    await close(page);
  });

  test("a repair is rehearsed up to the message that would block again", async () => {
    const { host } = world;
    const session = "rehearsed";
    for (const [id, body] of Object.entries({ r1: "once", r2: "never", r3: "ok" })) {
      await host.send("other", { id: `${session}-${id}`, session, type: "Work", body });
    }
    await host.outcome("rehearsed-r3", "deferred", "other");
    const page = await tab(world.browser, host);
    await go(page, host, `sessions?session=${session}`);
    await page.getByRole("button", { name: `Rehearse repair of ${session}` }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByText("would block at rehearsed-r2; 1 parked message not reached").waitFor();
    await dialog.locator("summary", { hasText: "rehearsed-r1" }).click();
    await dialog.getByText("The preview succeeded").waitFor();
    assert.equal((await host.outcome("rehearsed-r1", "failed", "other")).attempts, 1);
    await close(page);
  });
}
