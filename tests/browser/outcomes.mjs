// A note or a job says what came of an action, and no repair is blind.

import assert from "node:assert/strict";

import { close, confirm, press, toast } from "./actions.mjs";
import { Host, go, tab, test, until } from "./host.mjs";

const work = (id, body, type = "Work") => ({ id, session: id, type, body });
const toneOf = (page, text) => page.locator("#notes .toast", { hasText: text }).getAttribute("class");

export function outcomes(world) {
  test("outcomes and repairs", async (t) => {
    const host = new Host(world.host.toml.replace("[host]", '[host]\nmask = ["$.card"]'), world.host.handlers);
    t.after(() => host.stop());
    await host.start();
    const page = await tab(world.browser, host);
    const dialog = page.getByRole("dialog");
    const fail = async (message) => {
      await host.send("work", message);
      await host.outcome(message.id, "failed");
    };

    await t.test("a group is open while its endpoint is paused, and then has failed again", async () => {
      for (const id of ["a", "b", "c"]) await fail(work(id, "never", "Hopeless"));
      await host.post("endpoints/work/pause", { reason: "hold the actions" });
      await go(page, host, "groups");
      await page.getByRole("button", { name: /^Resubmit group/ }).click();
      await confirm(page, "Resubmit 3 events", { reason: "no fix yet" });
      await toast(page, "Resubmit 3 events: 3 still open");
      await page.locator("#notes").getByRole("link", { name: "Jobs" }).click();
      const job = page.getByRole("row", { name: "no fix yet" });
      await job.getByText("3 still open").waitFor();

      // The note outlasts an outage.
      await page.route("**/api/jobs/*", (route) => route.abort());
      await toast(page, "The outcome is not known");
      await host.post("endpoints/work/resume", {});
      await page.unroute("**/api/jobs/*");
      await toast(page, "Resubmit 3 events: 3 failed again");
      assert.equal(await toneOf(page, "Resubmit 3 events"), "toast bad");
      await job.getByText("3 failed again").waitFor();
      await job.getByRole("link", { name: /^group/ }).click();
      await until("the group's events are listed", async () => (await page.locator("tbody tr").count()) === 3);
    });

    await t.test("an edit that was sent cannot appear to be cancelled", async () => {
      await fail(work("slow", "never"));
      await go(page, host, "events/slow?endpoint=work");
      let release;
      const released = new Promise((resolve) => (release = resolve));
      await page.route("**/api/events/slow/resubmit", (route) => released.then(() => route.continue()));
      await press(page, "Edit and resubmit");
      await confirm(page, "Resubmit with this body", { Body: "ok" });
      await dialog.getByRole("button", { disabled: true }).waitFor();
      assert.equal(await dialog.getByRole("button", { disabled: false }).count(), 0);
      await page.keyboard.press("Escape");
      assert.ok(await dialog.isVisible());
      await page.goBack();
      await dialog.waitFor({ state: "detached" });
      release();
      await toast(page, "Edit and resubmit: completed");
    });

    await t.test("the original of a repaired event runs only after a warning", async () => {
      await go(page, host, "events/slow?endpoint=work");
      await press(page, "Run the original again");
      await dialog.getByText("already resolved").waitFor();
      await confirm(page, "Run the original again");
      await toast(page, "Run the original again: failed again");
      assert.equal(await toneOf(page, "Run the original again"), "toast bad");
    });

    await t.test("an owner edits a masked body, and an operator replaces it", async () => {
      await fail(work("masked", { card: "4111" }));
      await go(page, host, "events/masked?endpoint=work");
      await press(page, "Edit and resubmit");
      assert.equal(await dialog.getByLabel("Body").inputValue(), '{"card":"4111"}');
      await page.keyboard.press("Escape");

      const operator = await tab(world.browser, host, { token: host.createToken("olga", "operator") });
      await go(operator, host, "events/masked?endpoint=work");
      await press(operator, "Edit and resubmit");
      await operator.getByText("Only an owner can edit the stored body").waitFor();
      assert.equal(await operator.getByRole("dialog").getByLabel("Body").inputValue(), "");
      await confirm(operator, "Resubmit with this body", { Body: "ok" });
      await toast(operator, "Edit and resubmit: completed");
      await close(operator);
    });

    await t.test("a dead-lettered event that is repaired leaves no dead letter", async () => {
      await host.send("work", work("letter", "dead"));
      const letters = async () => (await host.get("dead-letters")).items.length;
      await until("it is a dead letter", async () => (await letters()) === 1);
      await go(page, host, "events/letter?endpoint=work");
      await press(page, "Resubmit");
      await confirm(page, "Resubmit");
      await toast(page, /^Resubmit: failed again/);
      await until("it is a dead letter again", async () => (await letters()) === 1);
      await go(page, host, "overview");
      await go(page, host, "events/letter?endpoint=work");
      await press(page, "Edit and resubmit");
      await confirm(page, "Resubmit with this body", { Body: "ok" });
      await host.outcome("letter", "completed");
      assert.equal(await letters(), 0);
    });
    await close(page);
  });
}
