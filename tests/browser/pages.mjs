// Each page shows what is there, says what to do when nothing is, and can be reached by keys and on a narrow screen.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

import { PATIENCE, QUICK_REFRESH, go, loaded, tab, test, until } from "./host.mjs";

const PAGES = [
  ["overview", "Overview"], ["live", "Live"], ["events", "Events"], ["groups", "Failed groups"], ["sessions", "Sessions"], ["workflows", "Workflows"], ["waiting", "Waiting"], ["parked", "Parked"],
  ["scheduled", "Scheduled"], ["dead-letters", "Dead letters"], ["call", "Call or query"], ["inbox", "Inbox"], ["outbox", "Outbox"], ["state", "State"], ["handlers", "Handlers"], ["endpoints", "Endpoints"], ["schedules", "Schedules"], ["offsets", "Kafka"], ["tokens", "Tokens"], ["jobs", "Jobs"], ["audit", "Audit"],
];
const COUNT = Number(process.env.SPRAG_TEST_EVENTS ?? (process.env.SPRAG_SOAK ? 50_000 : 400));
// The list goes on after the last page that is visited.
const TURNS = Math.min(12, Math.floor(COUNT / 100) - 1);

const message = (id, session, body) => ({ id, session, type: "Work", body });

async function close(page) {
  assert.deepEqual(page.wrong, [], "no script failed, and the policy forbade nothing");
  await page.context().close();
}

export function pages(world) {
  test("a token is asked for, a wrong one refused, the right one kept for the tab", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host, { token: null });
    await page.goto(host.address);
    await page.getByLabel("Token").fill("wrong");
    await page.getByRole("button", { name: "Sign in" }).click();
    await page.getByRole("alert").getByText("Invalid token").waitFor();
    await page.getByLabel("Token").fill(host.token);
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    await page.reload();
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    assert.deepEqual(await page.context().cookies(), [], "no cookie that another site could use");
    assert.equal(await page.evaluate(() => JSON.stringify(localStorage).includes(sessionStorage.getItem("sprag-token"))), false);
    await page.getByRole("button", { name: "Sign out" }).click();
    await page.getByLabel("Token").waitFor();
    assert.equal(await page.evaluate(() => sessionStorage.getItem("sprag-token")), null);
    await close(page);
  });

  test("the page has its policy, types and tags", async () => {
    const { host } = world;
    for (const [path, type] of [["/", "text/html"], ["/app/app.js", "text/javascript"], ["/app/style.css", "text/css"], ["/app/icon.svg", "image/svg+xml"]]) {
      const answer = await fetch(host.address + path);
      assert.equal(answer.status, 200, path);
      assert.ok(answer.headers.get("content-type").startsWith(type), path);
      assert.match(answer.headers.get("content-security-policy"), /default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'/);
      assert.equal(answer.headers.get("x-content-type-options"), "nosniff");
      const again = await fetch(host.address + path, { headers: { "if-none-match": answer.headers.get("etag") } });
      assert.equal(again.status, 304, path);
    }
    const missing = await fetch(`${host.address}/app/../routes.rs`);
    assert.equal(missing.status, 404);
    const api = await fetch(`${host.address}/api/events`);
    assert.equal(api.headers.get("content-security-policy"), "default-src 'none'; frame-ancestors 'none'", "answers keep theirs");
  });

  test("empty pages say what to do", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    for (const path of ["events", "groups", "sessions", "sessions/nobody", "workflows", "workflows/nobody", "parked", "scheduled", "dead-letters", "inbox", "outbox", "state", "offsets", "jobs", "audit"]) {
      await go(page, host, path);
      const note = page.locator("main .empty");
      await note.waitFor();
      assert.ok((await note.locator("p").count()) >= 2, `${path}: ${await note.textContent()}`);
    }
    await page.goto(`${host.address}/#/nowhere`);
    await page.getByRole("alert").getByText("Page not found").waitFor();
    await close(page);
  });

  // The response is a fake, because this build has no Kafka client. tests/kafka checks the real one.
  test("the Kafka page shows lag and problems as text", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    const partitions = [{ partition: 0, start: 0, offset: 3, end: 10, lag: 7 }, { partition: 1, start: null, offset: 5, end: null, lag: null }];
    const problems = [{ kind: "no-leader", stops_reading: true, text: "no leader for <b>1</b>" }];
    await page.route("**/api/offsets", (route) => route.fulfill({ json: { items: [{ endpoint: "billing", topic: "orders", group: "g", partitions, problems }] } }));
    await go(page, host, "offsets");
    await page.getByText("Topic orders, group g, lag 7").waitFor();
    await page.getByText("no leader for <b>1</b>").waitFor();
    assert.deepEqual(await page.locator("main tbody tr").first().locator("th, td").allTextContents(), ["0", "0", "3", "10", "7"]);
    await close(page);
  });

  test("every page shows what is there", async () => {
    const { host, browser } = world;
    await host.send("work", message("p1", "paula", "ok"), message("p2", "paula", "never"), message("p3", "paula", "ok"), message("p4", "paula", "ok"));
    await host.outcome("p4", "deferred");
    const at = new Date(Date.now() + 36_000_000).toISOString();
    await host.send("work", { ...message("later", "late", "ok"), at });
    const page = await tab(browser, host);
    const shows = async (path, ...texts) => {
      await go(page, host, path);
      for (const text of texts) await page.locator("main :not(option)").getByText(text).filter({ visible: true }).first().waitFor();
    };
    await shows("overview", "Throughput since", "work", "ledger", "conformance", "Ready");
    const chart = page.getByRole("img", { name: /In the last 60 minutes: .* completed, .* failed/ });
    await chart.waitFor();
    await page.locator(".tile", { hasText: "Sessions blocked" }).getByText("1", { exact: true }).waitFor();
    await page.locator(".tile", { hasText: "Parked" }).getByText("2", { exact: true }).waitFor();
    await shows("events", "p1", "p2", "completed", "failed", "deferred");
    await shows("groups", "never");
    await shows("sessions", "paula", "failure", "p2");
    await shows("parked", "p3", "p4", "paula");
    await shows("scheduled", "later");
    await shows("inbox", "p1", "processed");
    await shows("handlers", "ledger", "serving", "state", "Limits", "64MiB");
    await shows("endpoints", "work", "bulk", "running");
    await shows("events/p2?endpoint=work", "Timeline", "attempt 1", "Message", "paula");
    // Payloads are hidden until they are asked for.
    assert.equal(await page.locator(".payload pre").count(), 0);
    await page.getByRole("button", { name: /Show the payload/ }).click();
    assert.equal(await page.locator(".payload pre").textContent(), "never");
    await page.getByRole("button", { name: "Hide" }).click();
    assert.equal(await page.locator(".payload pre").count(), 0);
    assert.equal(await page.locator("main time").first().getAttribute("title").then((title) => /^\d{4}-\d\d-\d\dT/.test(title)), true, "the exact time is in the title");
    await shows("events/nothing-like-this", "Event not found");
    await close(page);
  });

  test("events are filtered, and the view stands in the address", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    await go(page, host, "events");
    await page.locator("main").getByLabel("Outcome").selectOption("failed");
    await loaded(page, /outcome=failed/);
    await page.locator("tbody tr").first().waitFor();
    assert.deepEqual(await page.locator("tbody td.id").allTextContents(), ["p2"]);
    await page.reload();
    await page.locator("tbody tr").first().waitFor();
    assert.equal(await page.locator("main").getByLabel("Outcome").inputValue(), "failed");
    await page.getByRole("button", { name: "Clear" }).click();
    await page.getByText("p1", { exact: true }).waitFor();
    await page.locator("main").getByLabel("Session").fill("nobody");
    await page.keyboard.press("Enter");
    await page.getByText("No matching events").waitFor();
    await go(page, host, "events?session=paula&since=1h&type=Work&error=as+it+is");
    await page.locator("tbody tr").first().waitFor();
    assert.deepEqual(await page.locator("tbody td.id").allTextContents(), ["p2"]);
    await close(page);
  });

  test("keys go everywhere", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    // A two-key shortcut expires, and a busy machine can stall between the keys.
    await page.clock.setFixedTime(Date.now());
    await go(page, host, "overview");
    for (const [key, title] of [["e", "Events"], ["f", "Failed groups"], ["s", "Sessions"], ["w", "Waiting"], ["p", "Parked"], ["d", "Dead letters"], ["h", "Handlers"], ["a", "Audit"], ["l", "Live"], ["o", "Overview"]]) {
      await page.keyboard.press("g");
      await page.keyboard.press(key);
      await page.getByRole("heading", { level: 1, name: title }).waitFor();
    }
    await page.keyboard.press("/");
    assert.equal(await page.evaluate(() => document.activeElement.id), "search");
    await page.keyboard.type("p2");
    await page.keyboard.press("Enter");
    await loaded(page, /search\?q=p2/);
    await page.locator("tbody tr").first().waitFor();
    await page.keyboard.press("Escape");
    assert.notEqual(await page.evaluate(() => document.activeElement.id), "search");
    await page.keyboard.press("?");
    await page.getByRole("dialog", { name: "Keyboard shortcuts" }).waitFor();
    await page.keyboard.press("Escape");
    await page.locator("dialog").waitFor({ state: "detached" });
    await page.keyboard.press("j");
    const outline = await page.evaluate(() => getComputedStyle(document.activeElement).outlineStyle);
    assert.equal(outline, "solid", "the focus is seen");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { level: 1, name: "Work · paula" }).waitFor();
    await close(page);
  });

  test("a row key pressed during loading takes effect, and a refresh keeps the focus", async () => {
    const { host, browser } = world;
    await host.send("work", message("focus-1", "focus", "ok"));
    await host.outcome("focus-1", "completed");
    const page = await tab(browser, host);
    await go(page, host, "overview");
    let respond;
    const held = new Promise((resolve) => { respond = resolve; });
    await page.route("**/api/events?*", (route) => held.then(() => route.continue()));
    await page.goto(`${host.address}/#/events?session=focus`);
    await page.keyboard.press("j");
    respond();
    await loaded(page);
    const focused = () => page.evaluate(() => document.querySelector(":focus-visible")?.textContent);
    assert.equal(await focused(), "focus-1");
    await host.send("work", message("focus-2", "focus", "ok"));
    await host.outcome("focus-2", "completed");
    await page.keyboard.press("r");
    await page.getByText("focus-2", { exact: true }).waitFor();
    assert.equal(await focused(), "focus-1");
    await close(page);
  });

  test("landmarks and names, on every page", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    for (const [path, title] of [...PAGES, ["events/p2?endpoint=work", "Work · paula"], ["sessions/paula", "Session paula"], ["search?q=paula", "Search: paula"]]) {
      await go(page, host, path);
      await page.getByRole("heading", { level: 1, name: title, exact: true }).waitFor();
      assert.equal(await page.getByRole("main").count(), 1, path);
      assert.equal(await page.getByRole("banner").count(), 1, path);
      await page.getByRole("navigation", { name: "Pages" }).waitFor();
      const nameless = await page.evaluate(() => [...document.querySelectorAll("button, a, input, select, textarea")]
        .filter((it) => !(it.textContent.trim() || it.getAttribute("aria-label") || it.labels?.length)).map((it) => it.outerHTML));
      assert.deepEqual(nameless, [], path);
    }
    await close(page);
  });

  test("what waits for its turn is seen where it lies", async () => {
    const { host, browser } = world;
    const paused = await host.post("endpoints/other/pause", { reason: "so that it waits" });
    assert.equal(paused.status, 200, JSON.stringify(paused));
    await host.send("other", message("w1", "wanda", "ok"), message("w2", "wanda", "ok"));
    const page = await tab(browser, host, QUICK_REFRESH);
    await go(page, host, "endpoints");
    await page.locator("tbody tr", { hasText: "other" }).getByRole("link", { name: "2", exact: true }).click();
    await loaded(page, /waiting\?entity=other/);
    await page.getByRole("button", { name: "View w2" }).waitFor();
    assert.deepEqual(await page.locator("tbody td.id").allTextContents(), ["w1", "w2"]);
    await page.getByRole("button", { name: "View w1" }).click();
    await page.getByRole("dialog").getByRole("button", { name: /Show the payload/ }).click();
    await page.getByRole("dialog").locator("pre").getByText("ok").waitFor();
    await page.keyboard.press("Escape");
    // It has no record yet, and its page says where it is.
    await go(page, host, "events/w1?endpoint=other");
    await page.getByText("Event not found").waitFor();
    await page.locator("main").getByRole("link", { name: "waiting" }).click();
    await page.locator("tbody tr", { hasText: "other" }).getByRole("link", { name: "other" }).click();
    await page.getByRole("button", { name: "View w1" }).waitFor();
    await host.post("endpoints/other/resume", {});
    await host.outcome("w2", "completed", "other");
    await page.getByText("No queued messages").waitFor();
    await close(page);
  });

  test("a narrow screen shows everything without scrolling aside", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host, { viewport: { width: 360, height: 740 } });
    for (const [path] of [...PAGES, ["events/p2?endpoint=work"]]) {
      await go(page, host, path);
      await page.locator("main .empty, main table, main .card, main .facts").first().waitFor();
      const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      assert.ok(over <= 0, `${path} is ${over} px too wide`);
    }
    await close(page);
  });

  test("dark and light, by the system and by the switch", async () => {
    const { host, browser } = world;
    const back = (page) => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const page = await tab(browser, host, { colorScheme: "dark" });
    await go(page, host, "overview");
    const dark = await back(page);
    await page.emulateMedia({ colorScheme: "light" });
    const light = await back(page);
    assert.notEqual(dark, light);
    await page.getByRole("button", { name: /dark and light/ }).click();
    assert.equal(await back(page), dark);
    await page.reload();
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    assert.equal(await back(page), dark, "the choice is kept");
    await close(page);
  });

  test("live lines appear while one looks", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    await go(page, host, "live");
    await page.getByRole("status").getByText("connected").waitFor();
    await host.send("work", message("live-1", "lively", "ok"));
    await page.locator("tbody tr", { hasText: "live-1" }).first().waitFor();
    await page.getByRole("button", { name: "Pause" }).click();
    await host.send("work", message("live-2", "lively", "ok"));
    await host.outcome("live-2", "completed");
    const go_on = page.getByRole("button", { name: /^Resume \(\d+ new\)/ });
    await go_on.waitFor();
    assert.equal(await page.locator("tbody tr", { hasText: "live-2" }).count(), 0, "what is looked at stands still");
    await go_on.click();
    await page.locator("tbody tr", { hasText: "live-2" }).first().waitFor();
    await page.getByRole("button", { name: "Clear" }).click();
    assert.equal(await page.locator("tbody tr", { hasText: "live-1" }).count(), 0);
    await close(page);
  });

  test("the overview follows what happens", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host, QUICK_REFRESH);
    await go(page, host, "overview");
    const tile = page.locator(".tile", { hasText: "Failures open" }).locator("strong", { hasText: /\d/ });
    await tile.waitFor();
    const before = Number(await tile.textContent());
    // Also while something in it has the focus, which stays where it is.
    await page.locator(".tile", { hasText: "Failures open" }).focus();
    await host.send("work", message("fresh", "fresh", "never"));
    await host.outcome("fresh", "failed");
    await page.locator(".tile", { hasText: "Failures open" }).getByText(String(before + 1), { exact: true }).waitFor();
    assert.equal(await page.evaluate(() => document.activeElement.getAttribute("href")), "#/groups?outcome=failed%2Cunsupported");
    await close(page);
  });

  test("a list follows by itself and by its button, and says when it cannot", async () => {
    const { host, browser } = world;
    const following = await tab(browser, host, QUICK_REFRESH);
    await go(following, host, "events?session=fern");
    await following.getByText("No matching events").waitFor();
    await host.send("work", message("fern-1", "fern", "ok"));
    await following.getByText("fern-1", { exact: true }).waitFor();
    await close(following);
    // An automatic refresh would do the work of the buttons, and remove the second one.
    const page = await tab(browser, host, { viewport: { width: 390, height: 760 }, refresh: 3_600_000 });
    await go(page, host, "events?session=fern");
    await page.route("**/api/events?*", (route) => route.abort());
    await page.getByRole("button", { name: "Refresh this page" }).click();
    await page.getByRole("alert").getByText(/Refresh failed; showing data from \d\d:\d\d:\d\d/).waitFor();
    await page.getByText("fern-1", { exact: true }).waitFor();
    await page.unroute("**/api/events?*");
    await page.getByRole("button", { name: "Try again" }).click();
    await page.getByRole("alert").waitFor({ state: "detached" });
    await close(page);
  });

  test("what a link filters by is seen, kept beside other filters, and can be taken away", async () => {
    const { host, browser } = world;
    const { digest } = await host.get("events/p1?endpoint=work");
    const page = await tab(browser, host);
    await go(page, host, `events?digest=${encodeURIComponent(digest)}&session=paula`);
    await page.locator("main").getByLabel("Outcome").focus();
    await page.locator("main").getByLabel("Outcome").selectOption("failed");
    await loaded(page, /outcome=failed/);
    assert.match(page.url(), /digest=/);
    // Who filters goes on in the same field.
    await page.waitForFunction(() => document.activeElement.id === "f-outcome" && document.activeElement.value === "failed");
    await page.getByRole("button", { name: /Remove filter: version/ }).click();
    await loaded(page, (url) => !url.href.includes("digest="));
    await page.locator("main").getByLabel("Until").fill("1h");
    await page.keyboard.press("Enter");
    await page.getByText("No matching events").waitFor();
    await page.locator("main").getByLabel("Until").fill("never");
    await page.keyboard.press("Enter");
    await page.getByRole("alert").getByText(/never/).waitFor();
    await close(page);
  });

  test("a bar of the chart leads to the events of its minute", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    await go(page, host, "overview");
    await page.locator(".chart a:has(rect.failed)").last().click();
    await loaded(page, /since=.*until=/);
    await page.locator("tbody tr").first().waitFor();
    await page.getByRole("link", { name: "Overview" }).click();
    await loaded(page, /overview/);
    await page.locator("tbody tr", { hasText: "from" }).or(page.locator("tbody tr", { hasText: "work" })).first().getByRole("img", { name: /In the last \d+ minutes?: \d+ completed/ }).waitFor();
    await close(page);
  });

  test(`${COUNT} events in the list`, async () => {
    const { host, browser } = world;
    const lines = Array.from({ length: COUNT }, (_, n) => JSON.stringify({ id: `many-${String(n).padStart(6, "0")}`, type: "Many", body: "x" })).join("\n");
    const file = join(host.folder, "lines.jsonl");
    writeFileSync(file, `${lines}\n`);
    const began = Date.now();
    const sent = host.sprag("send", "bulk", "--file", file);
    assert.equal(sent.code, 0, sent.stderr);
    await until("all have run", async () => (await host.get("endpoints")).items.find((it) => it.endpoint === "bulk").active === 0, process.env.SPRAG_SOAK ? 180_000 : PATIENCE);
    await host.outcome(`many-${String(COUNT - 1).padStart(6, "0")}`, "completed", "bulk");
    console.log(`  ${COUNT} events were sent and run in ${Date.now() - began} ms`);
    const page = await tab(browser, host);
    const asked = [];
    page.on("request", (request) => { if (request.url().includes("/api/events")) asked.push(request.url()); });
    // Said, and not asserted: how fast it is depends on what else the machine does. What may not grow with the list is what is asked for, below.
    const timed = async (work) => {
      const began = Date.now();
      await work();
      return Date.now() - began;
    };
    const first = await timed(async () => {
      await go(page, host, "events?endpoint=bulk");
      await page.locator("tbody tr").nth(99).waitFor();
    });
    const seen = new Set(await page.locator("tbody td.id").allTextContents());
    let slowest = 0;
    for (let turn = 2; turn <= TURNS; turn += 1) {
      slowest = Math.max(slowest, await timed(async () => {
        await page.getByRole("button", { name: "Next →" }).click();
        await page.getByText(`page ${turn}`, { exact: true }).waitFor();
      }));
      const ids = await page.locator("tbody td.id").allTextContents();
      assert.equal(ids.length, 100);
      ids.forEach((id) => { assert.ok(!seen.has(id), `${id} came twice`); seen.add(id); });
    }
    console.log(`  first page ${first} ms, slowest of ${TURNS - 1} more ${slowest} ms`);
    await page.keyboard.press("p");
    await page.getByText(`page ${TURNS - 1}`, { exact: true }).waitFor();
    // A page may have been asked for again meanwhile, by itself.
    assert.equal(new Set(asked).size, TURNS, "a page at a time, and nothing ahead");
    assert.ok(asked.every((url) => new URL(url).searchParams.get("limit") === "100"), asked.join("\n"));
    const search = await timed(async () => {
      await go(page, host, "events?id=many-0000");
      await page.locator("tbody tr").nth(99).waitFor();
    });
    console.log(`  a search ${search} ms`);
    await close(page);
  });
}
