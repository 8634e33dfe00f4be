// Exact numbers, whole ids, unsupported events and a full engine.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { close, confirm, event, press, toast } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, tab, test, until } from "./host.mjs";

// Holds the request that starts a group's job, and fakes its progress. The result waits for `text`, then lets it go on.
async function holdJob(page, progress, text) {
  let release;
  const released = new Promise((resolve) => (release = resolve));
  let isHeld = true;
  await page.route("**/api/groups/**", async (route) => {
    if (route.request().postDataJSON()?.until) await released;
    await route.fallback();
  });
  await page.route("**/api/jobs/**", (route) => (isHeld ? route.fulfill({ json: progress }) : route.fallback()));
  return async () => {
    await page.getByRole("dialog").getByText(text).waitFor();
    isHeld = false;
    release();
  };
}

export function repair(world) {
  test("numbers survive display, editing, export and import", async () => {
    const { host } = world;
    const body = String.raw`{"amount":1234567890.123456789012,"2":[1.10,{}],"note":"a\",{b"}`;
    const message = { id: "exact", session: "exact", type: "Work", body, headers: { long: "LONG" } };
    const request = JSON.stringify({ entity: "work", messages: [message] }).replace('"LONG"', "9007199254740993");
    await host.ask("send", { method: "POST", body: request, headers: { "content-type": "application/json" } });
    await host.outcome("exact", "failed");
    const page = await event(world, "exact");
    await page.getByRole("button", { name: "Show the payload" }).click();
    assert.equal(
      await page.getByLabel("Payload", { exact: true }).textContent(),
      '{\n  "amount": 1234567890.123456789012,\n  "2": [\n    1.10,\n    {}\n  ],\n  "note": "a\\",{b"\n}',
    );
    await page.getByText("9007199254740993").waitFor();

    await press(page, "Edit and resubmit");
    const shown = await page.getByRole("dialog").getByLabel("Body").inputValue();
    await confirm(page, "Resubmit with this body", { Body: shown.replace("note", "memo") });
    await page.getByText("Original message").waitFor();
    const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Export")]);
    const buffer = Buffer.from(`\ufeff${readFileSync(await download.path(), "utf8")}`, "utf16le");

    await go(page, host, "events");
    await page.getByRole("button", { name: "Import" }).click();
    await page
      .getByLabel("File", { exact: true })
      .setInputFiles({ name: "e.json", mimeType: "application/json", buffer });
    await confirm(page, "Send", { Endpoint: "other", reason: null });
    const copy = await until(
      "the import has failed",
      async () => (await host.get("events?endpoint=other&session=exact&outcome=failed")).items[0],
    );
    const { stdout } = host.sprag("events", "show", copy.event_id, "--endpoint", "other", "--json");
    assert.equal(JSON.parse(stdout).message.body, body.replace("note", "memo"));
    assert.match(stdout, /"long": ?9007199254740993/);
    await close(page);
  });

  test("a failed attempt shows its log as text", async () => {
    const body = {
      steps: [{ op: "log", level: "info", text: "<b>charging</b>" }],
      end: { as: "exception", text: "declined" },
    };
    await world.host.send("jobs", { id: "logged", session: "logged", type: "Conformance", body });
    await world.host.outcome("logged", "failed", "jobs");
    const page = await event(world, "logged", "jobs");
    await page.getByText("Log and stack trace").click();
    assert.match(await page.locator(".timeline details pre").innerText(), /^INFO +<b>charging<\/b>\n.*declined/s);
    await close(page);
  });

  test("a shortened id is copied whole", async () => {
    const id = `urn:order/${"0123456789".repeat(10)}  é`;
    await world.host.send("work", { id, session: "copy", type: "Work", body: "ok" });
    await world.host.outcome(id, "completed");
    const page = await tab(world.browser, world.host, { permissions: ["clipboard-read", "clipboard-write"] });
    await go(page, world.host, "events?session=copy");
    const copy = page.locator("td.id").getByRole("button", { name: "Copy the full id" });
    await copy.click();
    await toast(page, "Copied");
    assert.equal(await page.evaluate("navigator.clipboard.readText()"), id);
    await page.evaluate("delete Navigator.prototype.clipboard");
    await copy.click();
    assert.equal(await page.evaluate("getSelection().toString()"), id);
    await close(page);
  });

  test("unsupported events fill the engine, and are resubmitted, skipped and purged", async (t) => {
    // A queue that a topic feeds passes unknown types.
    const feed = '\n[[topic]]\nname = "feed"\nsubscriptions = [{ name = "jobs", forward_to = "jobs" }]\n';
    const host = new Host(world.host.toml.replace("[host]", '[host]\nmax_size = "16MiB"') + feed, world.host.handlers);
    t.after(() => host.stop());
    await host.start();
    for (let n = 0; n < 70; n += 1) {
      await host.send("jobs", { id: `u${n}`, session: "s", type: n ? "New" : "Newer", body: "x".repeat(200_000) });
    }
    await host.outcome("u69", "unsupported", "jobs");
    const page = await tab(world.browser, host, QUICK_REFRESH);
    await go(page, host, "groups");
    await page.getByRole("button", { name: "Resubmit group 2 event types at jobs" }).click();
    const progressShown = await holdJob(page, { done: 35, total: 70 }, "35 of 70 events");
    await confirm(page, "Resubmit 70 events");
    await progressShown();
    await toast(page, "70 failed again");
    await page
      .locator("tr", { has: page.getByText("New", { exact: true }) })
      .getByRole("button", { name: "Skip group" })
      .click();
    await confirm(page, "Skip 69 events");
    await toast(page, "69 completed");
    await go(page, host, "overview");
    await page.getByText("the engine is nearly full").waitFor();
    await page.getByRole("button", { name: "Free space" }).click();
    await confirm(page, "Purge");
    await toast(page, "Purged 69 events");
    await page.locator(".health.good").waitFor();
    await page.getByText(/^Storage: .* of 16.0 MiB in use/).waitFor();
    await close(page);
  });
}
