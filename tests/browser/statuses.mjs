// A status comes from the facts, and a page says what it cannot see.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

import { close, confirm, toast } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, loaded, tab, test, until } from "./host.mjs";

export function statuses(world) {
  test("statuses", async (t) => {
    const host = new Host(world.host.toml, world.host.handlers);
    t.after(() => host.stop());
    await host.start();
    const page = await tab(world.browser, host);

    await t.test("a queue that no endpoint reads is counted", async () => {
      await host.send("tally", { type: "Unread" }, { type: "Unread" });
      await go(page, host, "overview");
      assert.equal(await page.locator(".tile", { hasText: "Waiting" }).locator("strong").innerText(), "2");
      await go(page, host, "waiting");
      assert.match(await page.getByRole("row", { name: "tally" }).innerText(), /tally\s+2/);
    });

    await t.test("a token for one endpoint is told what it cannot see", async () => {
      const token = host.createToken("narrow", "operator", "--endpoint", "other");
      const narrow = await tab(world.browser, host, { token });
      await go(narrow, host, "dead-letters");
      await narrow.getByText("You cannot see other endpoints").waitFor();
      await narrow.getByText("No dead letters at other").waitFor();
      await go(narrow, host, "schedules");
      await narrow.getByText("No schedules that your token can see").waitFor();
      await go(narrow, host, "overview");
      assert.equal(await narrow.getByRole("alert").count(), 0);
      await close(narrow);
    });

    await t.test("a page that was opened during an outage recovers by itself", async () => {
      const patient = await tab(world.browser, host, QUICK_REFRESH);
      const problem = { title: "Storage unavailable", detail: "the database does not answer" };
      await patient.route("**/api/jobs?*", (route) => route.fulfill({ status: 503, json: problem }));
      await go(patient, host, "jobs");
      await patient.getByText("the database does not answer").waitFor();
      await patient.unroute("**/api/jobs?*");
      await patient.getByText("No jobs in the last 7 days").waitFor();
      await patient.getByRole("alert").waitFor({ state: "detached" });
      await close(patient);
    });

    await t.test("a time is read in every documented form, or the forms are named", async () => {
      const read = (text) =>
        page.evaluate(async (text) => {
          const { moment } = await import("/app/times.js");
          try {
            return Date.parse(moment(text));
          } catch {
            return null;
          }
        }, text);
      for (const [text, minutes] of Object.entries({ "1w": 10_080, "1.5h": 90, "1h30m": 90, "2 days 1 min": 2_881 })) {
        const before = Date.now();
        const now = (await read(text)) + minutes * 60_000;
        assert.ok(before <= now && now <= Date.now(), text);
      }
      assert.equal(await read("2027-01-08T09:00:00+01:00"), Date.UTC(2027, 0, 8, 8));
      assert.equal(await read("2027-01-08 9:30"), new Date(2027, 0, 8, 9, 30).getTime());
      for (const text of ["25:00", "2027-02-31", "1x", "1h30", "-1h", `${"9".repeat(20)}d`]) {
        assert.equal(await read(text), null, text);
      }
      await go(page, host, "events?since=08.01.2027+09:00");
      await page.getByRole("alert").getByText("Enter an age (15m").waitFor();
    });

    await t.test("Back returns to the page of a list, and the focus stays after an action", async () => {
      await host.send("bulk", ...Array.from({ length: 101 }, (_, n) => ({ id: `bulk-${n}`, type: "Work" })));
      await until("all have run", async () => (await host.get("events?limit=200")).items.length === 101);
      await go(page, host, "events");
      await page.getByRole("button", { name: "Next →" }).click();
      await page.getByText("page 2").waitFor();
      await page.locator("tbody td.id a").click();
      await loaded(page, /events\/bulk/);
      await page.goBack();
      await page.getByText("page 2").waitFor();

      await go(page, host, "endpoints");
      await page.getByRole("button", { name: "Pause other" }).press("Enter");
      await confirm(page, "Pause");
      await page.getByRole("button", { name: "Resume other" }).and(page.locator(":focus")).waitFor();
    });
    await close(page);

    await t.test("a live version that no host serves is not green, and can be restored", async () => {
      await until("the version is stored", () => host.get("handlers/noop/history"));
      await host.stop({ keepFolder: true });
      writeFileSync(join(host.folder, "handlers/noop.wasm"), "\0asm");
      await host.start({ ready: false });
      const restarted = await tab(world.browser, host, QUICK_REFRESH);
      await go(restarted, host, "endpoints");
      await restarted.getByRole("row", { name: "bulk" }).getByText("waiting", { exact: true }).waitFor();
      await go(restarted, host, "handlers/noop");
      await restarted.getByText("not served", { exact: true }).waitFor();
      await restarted.getByRole("button", { name: "Restore 1" }).press("Enter");
      await confirm(restarted, "Restore");
      await toast(restarted, "noop: version 1 is live");
      await restarted.getByText("Served by 1 of 1 host.").waitFor();
      await close(restarted);
    });
  });
}
