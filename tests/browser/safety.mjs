// What the console must not do: run what a message brings, keep a token that is over, offer what a role does not allow.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { go, tab, test } from "./host.mjs";

const EVIL = "<img src=x onerror=\"window.evil=1\"><script>window.evil=1</script>";

async function close(page) {
  assert.deepEqual(page.wrong, [], "no script failed, and the policy forbade nothing");
  await page.context().close();
}

export function safety(world) {
  test("markup in a message is text, everywhere", async () => {
    const { host, browser } = world;
    const id = `evil-${EVIL}`;
    await host.send("work",
      { id, session: EVIL, type: EVIL, body: `${EVIL} never`, subject: EVIL, headers: { evil: EVIL } },
      { id: `${id}2`, session: EVIL, type: EVIL, body: "ok" });
    await host.send("work", { id: "evil-3", session: "evil-3", type: EVIL, body: "never" }, { id: "evil-4", session: EVIL, type: EVIL, body: "ok", at: new Date(Date.now() + 36_000_000).toISOString() });
    await host.outcome("evil-3", "failed");
    await host.outcome(id, "failed");
    const acted = await host.post("events/evil-3/skip", { endpoint: "work", reason: EVIL });
    assert.ok([200, 202].includes(acted.status), JSON.stringify(acted));
    const page = await tab(browser, host);
    for (const path of ["overview", `events?id=evil`, `events/${encodeURIComponent(id)}?endpoint=work`, "events/evil-3?endpoint=work", "groups", "sessions", `sessions/${encodeURIComponent(EVIL)}`, "parked", "scheduled", "inbox", "audit", "live", `search?q=${encodeURIComponent(EVIL)}`]) {
      await go(page, host, path);
      await page.locator("main .empty, main table, main .facts").first().waitFor();
      const show = page.getByRole("button", { name: /Show the payload/ });
      if (await show.count()) { await show.click(); await page.locator(".payload pre").waitFor(); }
      assert.equal(await page.evaluate(() => document.querySelectorAll("img, main script").length), 0, path);
      assert.equal(await page.evaluate(() => window.evil), undefined, path);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${path}: a long text widens the page`);
    }
    await go(page, host, "events?id=evil");
    assert.ok((await page.locator("tbody").textContent()).includes(EVIL), "it is shown as it is");
    await close(page);
  });

  test("a ticket leaves the address at once and gives a token", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host, { token: null });
    const bodies = [];
    await page.route("**/api/session", (route) => {
      bodies.push(route.request().postDataJSON());
      assert.equal(route.request().headers().authorization, undefined);
      return route.fulfill({ json: { token: host.token } });
    });
    await page.goto(`${host.address}/#ticket=once-only`);
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    assert.deepEqual(bodies, [{ ticket: "once-only" }]);
    assert.ok(!page.url().includes("once-only"), page.url());
    await page.goBack().catch(() => null);
    assert.ok(!page.url().includes("once-only"), "not in the history either");
    await page.context().close();
  });

  test("the link of `sprag console` signs in, once", async () => {
    const { host, browser } = world;
    const printed = host.sprag("console");
    const [link] = /http\S+#ticket=\S+/.exec(printed.stdout) ?? [];
    assert.ok(link, `${printed.stdout}\n${printed.stderr}`);
    const page = await tab(browser, host, { token: null });
    await page.goto(link);
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    assert.ok(!page.url().includes("ticket"), page.url());
    await close(page);
    const second = await tab(browser, host, { token: null });
    await second.goto(link);
    await second.getByText("This link was already used").waitFor();
    await second.context().close();
  });

  test("a ticket that was used already leads to the sign-in page", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host, { token: null });
    await page.goto(`${host.address}/#ticket=used`);
    await page.getByLabel("Token").waitFor();
    await page.getByRole("alert").waitFor();
    assert.ok(!page.url().includes("used"), page.url());
    await page.context().close();
  });

  test("a bad link or token names its own fault, and does not sign a tab out", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host, { token: null });
    await page.goto(`${host.address}/#ticket=abc%`);
    await page.getByText("This link was already used").waitFor();
    await page.getByLabel("Token").fill("sprag_…");
    await page.keyboard.press("Enter");
    await page.getByText("a character that no token has").waitFor();
    await page.getByLabel("Token").fill(host.token);
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    await page.goto(`${host.address}/#ticket=used`);
    await page.locator("#notes").getByText("This link was already used").waitFor();
    await go(page, host, "events");
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Token").waitFor();
    await page.goBack();
    assert.equal(await page.getByRole("alert").count(), 0);
    await close(page);
  });

  test("the ids `.` and `..` can be opened", async () => {
    const { host, browser } = world;
    await host.send("other", { id: "..", session: ".", type: "Work", body: "never" });
    await host.outcome('".."', "failed", "other");
    const page = await tab(browser, host);
    await go(page, host, "sessions?session=.");
    await page.getByRole("link", { name: "..", exact: true }).click();
    await page.getByRole("heading", { level: 1, name: "Work · ." }).waitFor();
    await page.locator("main .facts").getByRole("link", { name: ".", exact: true }).click();
    await page.getByRole("heading", { level: 1, name: "Session .", exact: true }).waitFor();
    await page.getByRole("region", { name: "Waiting for" }).waitFor();
    await close(page);
  });

  test("a token that is over leads to the sign-in page and is forgotten", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    await go(page, host, "events");
    await page.evaluate(() => { sessionStorage.setItem("left", "1"); sessionStorage.setItem("sprag-token", "over"); });
    await page.keyboard.press("r");
    await page.getByLabel("Token").waitFor();
    await page.getByText("Signed out").waitFor();
    assert.equal(await page.evaluate(() => sessionStorage.getItem("sprag-token")), null);
    await close(page);
  });

  // What the host says is made up here, so that it is tested on hosts with one token too.
  test("403 shows the host's reason; a reader is not offered what it may not do", async () => {
    const { host, browser } = world;
    await host.send("work", { id: "q1", session: "quinn", type: "Work", body: "never" });
    await host.outcome("q1", "failed");
    const page = await tab(browser, host);
    const me = { name: "rosa", role: "operator", endpoint: null };
    await page.route("**/api/me", (route) => route.fulfill({ json: me }));
    await page.route("**/api/events/q1/skip*", (route) => route.fulfill({ status: 403, contentType: "application/problem+json", body: JSON.stringify({ title: "Forbidden", status: 403, detail: "not for you", code: "SPR0218" }) }));
    await go(page, host, "events/q1?endpoint=work");
    await page.getByRole("button", { name: "Skip" }).click();
    await page.getByRole("dialog").getByLabel("Reason").fill("no right");
    await page.getByRole("dialog").getByRole("button", { name: "Skip" }).click();
    await page.getByRole("dialog").getByText("not for you", { exact: true }).waitFor();
    me.role = "reader";
    await page.reload();
    await page.getByText("actions require the operator role").waitFor();
    assert.deepEqual(await page.getByRole("group", { name: "Actions" }).getByRole("button", { disabled: false }).allInnerTexts(), []);
    await close(page);
  });

  test("a real token of a reader", async () => {
    const { host, browser } = world;
    const made = host.sprag("token", "create", "rosa", "--role", "reader", "--json");
    assert.equal(made.code, 0, made.stderr);
    const { token } = JSON.parse(made.stdout);
    const page = await tab(browser, host, { token });
    await go(page, host, "events/q1?endpoint=work");
    await page.getByText("actions require the operator role").waitFor();
    assert.deepEqual(await page.getByRole("group", { name: "Actions" }).getByRole("button", { disabled: false }).allInnerTexts(), []);
    await page.getByText("the headers' values require the operator role").waitFor();
    // The host itself refuses, whatever a page offers.
    const answer = await fetch(`${host.address}/api/events/q1/skip`, { method: "POST", body: "{\"reason\":\"no\"}", headers: { authorization: `Bearer ${token}`, "content-type": "application/json" } });
    assert.equal(answer.status, 403);
    await close(page);
  });

  test("a host that does not answer is said to be away, and the page goes on when it is back", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    await go(page, host, "events");
    await page.route("**/api/events?*", (route) => route.abort());
    await page.getByRole("link", { name: "Overview" }).click();
    await page.getByRole("heading", { level: 1, name: "Overview" }).waitFor();
    await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name: "Events" }).click();
    await page.getByRole("alert").getByText("Cannot reach the host").waitFor();
    await page.unroute("**/api/events?*");
    await page.getByRole("button", { name: "Try again" }).click();
    await page.locator("tbody tr").first().waitFor();
    await close(page);
  });

  test("the log of the host has no token in it", async () => {
    const { host } = world;
    assert.ok(!readFileSync(host.log, "utf8").includes(host.token));
  });
}
