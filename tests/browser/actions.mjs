// Each action does what it says, with a reason, and says what became of it; a lost race is told as what it is.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";

import { Host, QUICK_REFRESH, go, loaded, tab, test, until } from "./host.mjs";

const message = (id, session, body) => ({ id, session, type: "Work", body });

export async function close(page) {
  assert.deepEqual(page.wrong, [], "no script failed, and the policy forbade nothing");
  await page.context().close();
}

// Answers the dialog that is open.
export async function confirm(page, verb, { reason = "a test", ...fields } = {}) {
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(fields)) {
    const field = dialog.getByLabel(label, { exact: true });
    if (await field.evaluate((it) => it.tagName === "SELECT")) await field.selectOption(value);
    else await field.fill(value);
  }
  if (reason !== null) await dialog.getByLabel("Reason").fill(reason);
  await dialog.getByRole("button", { name: verb, exact: typeof verb === "string" }).click();
}

export const toast = (page, text) => page.locator("#notes .toast", { hasText: text }).first().waitFor();

export async function event(world, id, endpoint = "work", options = {}) {
  const page = await tab(world.browser, world.host, options);
  await go(page, world.host, `events/${id}?endpoint=${endpoint}`);
  await page.getByRole("group", { name: "Actions" }).waitFor();
  return page;
}

const offered = (page) => page.getByRole("group", { name: "Actions" }).getByRole("button").allInnerTexts();

export const press = (page, name) => page.getByRole("group", { name: "Actions" }).getByRole("button", { name, exact: true }).click();

export function actions(world) {
  test("resubmit needs a reason, waits for its end, and carries an idempotency key", async () => {
    const { host } = world;
    await host.send("work", message("r1", "rita", "once"), message("r2", "rita", "ok"));
    await host.outcome("r2", "deferred");
    const page = await event(world, "r1");
    const keys = [];
    page.on("request", (request) => { if (request.url().endsWith("/resubmit")) keys.push(request.headers()["idempotency-key"]); });
    await press(page, "Resubmit");
    await confirm(page, "Resubmit", { reason: "" });
    await page.getByRole("dialog").getByText("Reason is required").waitFor();
    assert.deepEqual(keys, [], "nothing was sent");
    await page.keyboard.press("Escape");
    await page.locator("dialog").waitFor({ state: "detached" });
    await press(page, "Resubmit");
    await confirm(page, "Resubmit", { reason: "mended it" });
    await toast(page, "Resubmit: completed");
    await page.locator("main .facts").getByText("completed").waitFor();
    await host.outcome("r1", "completed");
    await host.outcome("r2", "completed");
    assert.match(keys[0], /^[0-9a-f]{32}$/);
    const line = await host.audited("r1");
    assert.equal(line.reason, "mended it");
    await go(page, host, "audit");
    await page.locator("tbody tr", { hasText: "mended it" }).waitFor();
    await close(page);
  });

  test("resubmit with another body", async () => {
    const { host } = world;
    await host.send("work", message("b1", "bert", "never"));
    await host.outcome("b1", "failed");
    const page = await event(world, "b1");
    await press(page, "Edit and resubmit");
    assert.equal(await page.getByRole("dialog").getByLabel("Body").inputValue(), "never");
    await confirm(page, "Resubmit with this body", { Body: "ok", "Headers to add or change": "note = by hand" });
    await host.outcome("b1", "completed");
    assert.match((await host.audited("b1")).reason, /with another body and headers note/);
    await close(page);
  });

  test("what an edit replaced is there, and runs again", async () => {
    const { host } = world;
    await host.send("work", message("b2", "bela", "once"));
    await host.outcome("b2", "failed");
    const page = await event(world, "b2");
    await press(page, "Edit and resubmit");
    await confirm(page, "Resubmit with this body", { Body: "never", reason: "a typo" });
    await page.getByText("Original message").waitFor();
    await page.locator("main .timeline").getByText("with another body").waitFor();
    await press(page, "Resubmit the original");
    await confirm(page, "Resubmit the original");
    await host.outcome("b2", "completed");
    await close(page);
  });

  test("again, for an event that has ended", async () => {
    const { host } = world;
    await host.send("work", message("c1", "cora", "ok"));
    await host.outcome("c1", "completed");
    const page = await event(world, "c1");
    await page.locator(".empty").getByText("keep_bodies = true").waitFor();
    await press(page, "Run with a new body");
    await page.getByRole("dialog").getByText("no longer stored").waitFor();
    await confirm(page, "Run again", { Body: "ok" });
    const runs = await until("it has run twice", async () => {
      const { history } = await host.get("events/c1?endpoint=work");
      return history.filter((line) => line.kind === "run").length === 2 && history;
    });
    assert.ok(runs.length >= 2);
    await close(page);
  });

  test("a copy to another endpoint", async () => {
    const { host } = world;
    await host.send("work", message("d1", "dora", "never"));
    await host.outcome("d1", "failed");
    const page = await event(world, "d1");
    await press(page, "Copy to endpoint");
    await confirm(page, "Send a copy", { Endpoint: "other" });
    await toast(page, "Copy to endpoint: failed");
    const copy = await until("the copy has run there", async () => (await host.get("events?endpoint=other&outcome=failed")).items.find((it) => it.session === "dora"));
    await host.outcome("d1", "failed");
    await go(page, host, `events/${copy.event_id}?endpoint=other`);
    await page.locator("main .facts").getByRole("link", { name: "work", exact: true }).click();
    await loaded(page, /events\/d1\?endpoint=work/);
    await close(page);
  });

  test("what an event came from, and what came of it", async () => {
    const { host } = world;
    await host.send("work", message("x1", "xena", "never"));
    await host.outcome("x1", "failed");
    const page = await event(world, "x1");
    await press(page, "Copy to endpoint");
    await confirm(page, "Send a copy", { Endpoint: "other" });
    await host.outcome("x1", "failed", "other");
    await page.reload();
    const left = page.getByRole("list", { name: "Published messages" });
    await left.getByText("to other").waitFor();
    await left.getByRole("link", { name: "other" }).click();
    await loaded(page, /endpoint=other/);
    await page.getByText("Also at").waitFor();
    await page.locator("main .facts").getByRole("link", { name: "work", exact: true }).first().click();
    await loaded(page, /events\/x1\?endpoint=work/);
    await close(page);
  });

  test("an event goes into a file, and a file is imported", async () => {
    const { host } = world;
    await host.send("work", message("y1", "yves", "never"));
    await host.outcome("y1", "failed");
    const page = await event(world, "y1");
    const [file] = await Promise.all([page.waitForEvent("download"), press(page, "Export")]);
    assert.equal(file.suggestedFilename(), "y1.json");
    const path = await file.path();
    const exported = JSON.parse(readFileSync(path, "utf8"));
    assert.equal(exported.message.body, "never");
    writeFileSync(path, JSON.stringify({ ...exported, message: { ...exported.message, session: "yolanda", body: "ok" } }));
    await go(page, host, "events");
    await page.getByRole("button", { name: "Import…" }).click();
    await page.getByRole("dialog").getByLabel("File").setInputFiles(path);
    await page.getByRole("dialog").getByRole("button", { name: "Send" }).click();
    await toast(page, "Import: completed");
    const link = page.locator("#notes .toast").getByRole("link");
    const id = await link.locator("code").getAttribute("title");
    await host.outcome(id, "completed");
    await link.click();
    await page.getByRole("heading", { level: 1, name: "Work · yolanda" }).waitFor();
    await page.getByText("Came from").waitFor();
    await close(page);
  });

  test("a deferred message is looked for", async () => {
    const { host } = world;
    await host.send("work", message("z1", "zoe", "never"), message("z2", "zoe", "ok"));
    await host.outcome("z2", "deferred");
    const page = await event(world, "z2");
    await page.getByRole("button", { name: "Check deferred message" }).click();
    await page.getByText("its message exists").waitFor();
    await page.getByRole("table", { name: "Searched queues" }).getByText(/found as \d+/).waitFor();
    assert.equal(await page.getByRole("button", { name: "Skip tracking record" }).count(), 0);
    await close(page);
  });

  // The record can be skipped only after a quarter of an hour: what the host has found is made up, the request is looked at.
  test("a tracking record whose message is nowhere is skipped", async () => {
    const { host } = world;
    const page = await tab(world.browser, host);
    const asked = [];
    await page.route("**/api/parked/z2/check?*", (route) => route.fulfill({ json: { recorded: null, message: "not-found", places: [{ entity: "work", part: "parked", messages: 0, found: null, unknown: null }], can_skip: true, why_not: null } }));
    await page.route("**/api/parked/z2/skip-record", (route) => { asked.push(route.request().postDataJSON()); return route.fulfill({ json: { audit_error: null } }); });
    await go(page, host, "events/z2?endpoint=work");
    await page.getByRole("button", { name: "Check deferred message" }).click();
    await page.getByRole("button", { name: "Skip tracking record" }).click();
    await confirm(page, "Skip the record", { reason: "it is gone" });
    await toast(page, "The record is skipped");
    assert.deepEqual(asked, [{ endpoint: "work", reason: "it is gone" }]);
    await close(page);
  });

  test("an event says who waits for it, and offers what the host would take", async () => {
    const { host } = world;
    await host.send("work", message("k1", "kira", "never"), message("k2", "kira", "ok"), message("k3", "kira", "ok"));
    await host.outcome("k3", "deferred");
    const first = await event(world, "k1", "work", QUICK_REFRESH);
    await first.getByText("This event blocks its session").waitFor();
    await first.getByText("2 messages wait behind it").waitFor();
    assert.deepEqual(await offered(first), ["Resubmit", "Edit and resubmit", "Copy to endpoint", "Skip", "Export"]);
    const second = await event(world, "k2", "work", QUICK_REFRESH);
    await second.getByText("Parked behind another event").waitFor();
    assert.ok(!(await offered(second)).includes("Resubmit"), "a deferred one runs in its turn");
    assert.ok((await offered(second)).includes("Skip"));
    // The page that only looks on follows what happens, and is told of actions that are still open.
    const paused = await host.post("endpoints/work/pause", { reason: "so that the action stays open" });
    assert.equal(paused.status, 200, JSON.stringify(paused));
    const { json: { id } } = await host.post("events/k1/skip", { endpoint: "work", reason: "by somebody else" });
    await first.getByText(`Action ${id} is open`).waitFor();
    assert.deepEqual(await offered(first), ["Copy to endpoint", "Export"]);
    await host.post("endpoints/work/resume", {});
    await first.locator("main .facts").getByText("skipped", { exact: true }).first().waitFor();
    await second.locator("main .facts").getByText("completed", { exact: true }).first().waitFor();
    await close(first);
    await close(second);
  });

  test("an owner sees what is hidden, after asking for it", async () => {
    const { browser } = world;
    const host = new Host(world.host.toml.replace("[host]", "[host]\nmask = [\"$.card\"]"), world.host.handlers);
    try {
      await host.start();
      await host.send("work", message("m1", "mona", { card: "4111", total: 3 }));
      await host.outcome("m1", "failed");
      const page = await tab(browser, host);
      await go(page, host, "events/m1?endpoint=work");
      await page.getByRole("button", { name: /Show the payload/ }).click();
      const shown = page.locator(".payload pre");
      assert.deepEqual(JSON.parse(await shown.textContent()), { card: "***", total: 3 });
      await page.getByRole("button", { name: "Show unmasked" }).click();
      assert.deepEqual(JSON.parse(await page.getByLabel("Unmasked payload").textContent()), { card: "4111", total: 3 });
      assert.ok((await host.get("audit")).items.some((it) => it.verb === "export-unmasked" && it.target === "m1"));
      await close(page);
    } finally {
      await host.stop();
    }
  });

  test("skip", async () => {
    const { host } = world;
    await host.send("work", message("e1", "emil", "never"), message("e2", "emil", "ok"));
    await host.outcome("e2", "deferred");
    const page = await event(world, "e1");
    await press(page, "Skip");
    await confirm(page, "Skip", { reason: "not needed" });
    await host.outcome("e1", "skipped");
    await host.outcome("e2", "completed");
    await close(page);
  });

  test("a handoff is completed, another one fails", async () => {
    const { host } = world;
    const handoff = JSON.stringify({ end: { as: "handoff", reason: "asked the bank" } });
    for (const id of ["h1", "h2"]) {
      await host.send("jobs", { id, session: id, type: "Conformance", body: handoff });
      await host.outcome(id, "handoff", "jobs");
    }
    const page = await event(world, "h1", "jobs");
    await press(page, "Complete handoff");
    await confirm(page, "Complete handoff");
    await host.outcome("h1", "completed", "jobs");
    await close(page);
    const other = await event(world, "h2", "jobs");
    await press(other, "Fail handoff");
    await confirm(other, "Fail handoff", { reason: "the bank said no" });
    await host.outcome("h2", "failed", "jobs");
    await close(other);
  });

  test("a handoff is completed after its deadline", async () => {
    const { host } = world;
    const body = JSON.stringify({ end: { as: "handoff", reason: "asked the bank", expected_by: Date.now() } });
    await host.send("jobs", { id: "h3", session: "h3", type: "Conformance", body });
    await host.outcome("h3", "failed", "jobs");
    const page = await event(world, "h3", "jobs");
    await page.getByText("This event blocks its session").waitFor();
    await press(page, "Complete handoff");
    await confirm(page, "Complete handoff", { reason: "the bank said yes" });
    await host.outcome("h3", "completed", "jobs");
    await close(page);
  });

  test("a session is skipped after a dry run", async () => {
    const { host, browser } = world;
    await host.send("work", message("s1", "sven", "never"), message("s2", "sven", "ok"), message("s3", "sven", "ok"));
    await host.outcome("s3", "deferred");
    const page = await tab(browser, host);
    await go(page, host, "sessions");
    await page.getByRole("textbox", { name: "Session" }).fill("sven");
    await page.keyboard.press("Enter");
    await loaded(page, /session=sven/);
    await page.getByRole("link", { name: "Only blocked" }).click();
    await loaded(page, /blocked=true/);
    await page.getByRole("button", { name: "Skip session sven" }).click();
    await page.getByRole("dialog").getByText("2 parked messages").waitFor();
    await page.getByRole("dialog").getByText("s1", { exact: true }).waitFor();
    assert.equal((await host.get("events/s2?endpoint=work")).outcome, "deferred", "the dry run changes nothing");
    await confirm(page, "Skip 3 messages", { reason: "customer is gone" });
    for (const id of ["s1", "s2", "s3"]) await host.outcome(id, "skipped");
    await toast(page, "Skip the session sven: completed");
    await close(page);
  });

  test("a group is resubmitted, another skipped, after a dry run with the count", async () => {
    const { host, browser } = world;
    const ids = ["g1", "g2", "g3"];
    for (const id of ids) {
      await host.send("work", { ...message(id, id, "once"), type: "Grouped" });
      await host.send("work", { ...message(`${id}x`, `${id}x`, "never"), type: "Hopeless" });
    }
    for (const id of ids) { await host.outcome(id, "failed"); await host.outcome(`${id}x`, "failed"); }
    const page = await tab(browser, host);
    await go(page, host, "groups");
    await page.locator("tbody tr", { hasText: "Grouped" }).getByRole("button", { name: /^Resubmit/ }).click();
    await page.getByRole("dialog").getByText("Resubmit 3 events?").waitFor();
    for (const id of ids) assert.equal((await host.get(`events/${id}?endpoint=work`)).outcome, "failed", "the dry run changes nothing");
    await confirm(page, "Resubmit 3 events", { reason: "mended" });
    await toast(page, "Resubmit 3 events: 3 completed");
    for (const id of ids) await host.outcome(id, "completed");
    await page.locator("tbody tr", { hasText: "Hopeless" }).getByRole("button", { name: /^Skip/ }).click();
    await confirm(page, "Skip 3 events", { reason: "hopeless" });
    for (const id of ids) await host.outcome(`${id}x`, "skipped");
    await go(page, host, "audit?verb=skip-group&since=1h");
    await page.locator("tbody tr", { hasText: "hopeless" }).getByRole("link", { name: "a group of failures" }).waitFor();
    assert.equal(await page.locator("tbody tr").count(), 1);
    const { target } = (await host.get("audit?verb=skip-group")).items[0];
    await go(page, host, "audit");
    await page.getByLabel("Target", { exact: true }).fill(target);
    await page.keyboard.press("Enter");
    await until("only what was done to the group is left", async () => await page.locator("tbody tr").count() === 1);
    await close(page);
  });

  test("what is scheduled is cancelled", async () => {
    const { host, browser } = world;
    const at = (hours) => new Date(Date.now() + hours * 3_600_000).toISOString();
    // Queues are listed one after another: without an order of its own the page would have `work`'s last.
    await host.send("work", { ...message("t1", "tina", "ok"), at: at(5) });
    await host.send("jobs", { ...message("t2", "tina", "ok"), at: at(9) });
    await host.send("tally", { ...message("t3", "tina", "ok"), at: at(7) });
    const page = await tab(browser, host);
    await go(page, host, "scheduled");
    const due = await page.locator("tbody time[datetime]").evaluateAll((times) => times.map((it) => it.dateTime));
    assert.deepEqual(due, due.toSorted(), "the next one first");
    assert.equal(await page.locator("tbody tr", { hasText: "t3" }).locator("td.id a").count(), 0, "no endpoint reads its queue, so it has no event to go to");
    await page.getByRole("button", { name: "View t1" }).click();
    await page.getByRole("dialog").getByRole("button", { name: /Show the payload/ }).click();
    await page.getByRole("dialog").locator("pre").getByText("ok").waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("button", { name: "Cancel t1" }).click();
    await confirm(page, "Cancel message", { reason: null });
    await toast(page, "The message is cancelled.");
    await page.getByRole("button", { name: "Cancel t1" }).waitFor({ state: "detached" });
    assert.equal((await host.get("scheduled")).items.some((it) => it.event_id === "t1"), false);
    await close(page);
  });

  test("a dead letter is looked at, replayed, dropped", async () => {
    const { host, browser } = world;
    const dead = JSON.stringify({ end: { as: "dead-letter", reason: "unreadable", text: "no such form" } });
    await host.send("jobs", { id: "l1", session: "lena", type: "Conformance", body: dead }, { id: "l2", session: "lisa", type: "Conformance", body: dead }, { id: "l3", session: "lora", type: "Conformance", body: dead });
    await until("all are dead", async () => (await host.get("dead-letters")).items.length === 3);
    const page = await tab(browser, host);
    await go(page, host, "dead-letters");
    await page.locator("tbody tr", { hasText: "unreadable" }).first().waitFor();
    await page.getByRole("button", { name: "View l2" }).click();
    await page.getByRole("dialog").getByRole("button", { name: /Show the payload/ }).click();
    await page.getByRole("dialog").locator("pre").getByText("no such form").waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("button", { name: "Drop l2" }).click();
    await confirm(page, "Drop 1 dead letter", { reason: "a copy of another" });
    await toast(page, "Drop 1 dead letter: completed");
    assert.deepEqual((await host.get("dead-letters")).items.map((it) => it.event_id).toSorted(), ["l1", "l3"]);
    await page.getByRole("button", { name: "Replay l1" }).click();
    await page.getByRole("dialog").getByText("runs again").waitFor();
    await confirm(page, "Replay 1 dead letter", { reason: null });
    await toast(page, "Replay 1 dead letter: failed again");
    const runs = async () => (await host.get("events/l1?endpoint=jobs")).history.filter((it) => it.kind === "run").length;
    await until("it has run again, as the dialog said", async () => await runs() === 2);
    await until("the audit has it", async () => (await host.get("audit")).items.some((it) => it.verb.includes("replay") && it.count === 1));
    // Another operator's resubmission takes a letter away while the dialog is open.
    await until("it is dead again", async () => (await host.get("dead-letters")).items.length === 2);
    const paused = await host.post("endpoints/jobs/pause", { reason: "so that the action stays open" });
    assert.equal(paused.status, 200, JSON.stringify(paused));
    await page.getByRole("button", { name: "Replay matching in jobs…" }).click();
    await page.getByText("Replay 2 dead letters?").waitFor();
    const open = await host.post("events/l3/resubmit", { endpoint: "jobs" });
    assert.equal(open.status, 202, JSON.stringify(open));
    await confirm(page, "Replay 2 dead letters", { reason: null });
    await toast(page, "Replay 2 dead letters: 1 refused, 1 still open");
    await host.post("endpoints/jobs/resume", {});
    await close(page);
  });

  // Messages do not stick in the outbox of a healthy embedded engine: the listing is made up, the requests are looked at.
  test("the outbox: retry and drop", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    const line = { id: 7, endpoint: "work", entity: "gone", message_id: "m7", event_id: "r1", session: null, created_at: new Date().toISOString(), tries: 4, error: "no such queue", poison: true };
    const asked = [];
    await page.route("**/api/outbox?*", (route) => route.fulfill({ json: { items: [line], next: null } }));
    await page.route("**/api/outbox/7/*", (route) => { asked.push(new URL(route.request().url()).pathname); return route.fulfill({ json: { count: 1, audit_error: "the disk is full" } }); });
    await go(page, host, "outbox");
    await page.getByText("no such queue").waitFor();
    await page.getByRole("button", { name: "Retry message 7" }).click();
    await confirm(page, "Retry", { reason: null });
    await toast(page, "its audit entry could not be written: the disk is full");
    await page.getByRole("button", { name: "Drop message 7" }).click();
    await confirm(page, "Drop", { reason: null });
    await until("both were asked", () => asked.length === 2);
    assert.deepEqual(asked, ["/api/outbox/7/retry", "/api/outbox/7/drop"]);
    await close(page);
  });

  test("an endpoint is paused and resumed", async () => {
    const { host, browser } = world;
    const state = async () => (await host.get("endpoints")).items.find((it) => it.endpoint === "other").state;
    const page = await tab(browser, host);
    await go(page, host, "endpoints");
    await page.getByRole("button", { name: "Pause other" }).click();
    await confirm(page, "Pause", { reason: "the database moves" });
    await toast(page, "other: paused");
    await until("it is paused", async () => (await state()) === "paused");
    await page.getByRole("button", { name: "Resume other" }).click();
    await confirm(page, "Resume", { reason: null });
    await toast(page, "other: resumed");
    await until("it runs", async () => (await state()) === "running");
    await close(page);
  });

  // What the host says is made up: a circuit opens after minutes of failures, and a handler does not go away by itself.
  test("an open circuit can be closed; what waits for a handler is not resumed", async () => {
    const { host, browser } = world;
    const page = await tab(browser, host);
    const real = await host.get("endpoints");
    const states = { work: ["circuit-open", "the circuit is open: 5 of 10 runs failed"], other: ["waiting", "handler ledger is missing"] };
    await page.route("**/api/endpoints", (route) => route.fulfill({ json: { ...real, items: real.items.map((it) => (states[it.endpoint] ? { ...it, state: states[it.endpoint][0], reasons: [states[it.endpoint][1]] } : it)) } }));
    const asked = [];
    await page.route("**/api/endpoints/work/*", (route) => { asked.push(new URL(route.request().url()).pathname); return route.fulfill({ json: { ...real.items[0], state: "running", reasons: [], audit_error: null } }); });
    await go(page, host, "endpoints");
    await page.getByRole("button", { name: "Pause other" }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Resume other" }).count(), 0);
    await page.getByRole("button", { name: "Close circuit work" }).click();
    await confirm(page, "Close circuit", { reason: null });
    await toast(page, "work: resumed");
    assert.deepEqual(asked, ["/api/endpoints/work/resume"]);
    await close(page);
  });

  // P13: one wins, and the other is told what happened instead.
  test("two operators race", async () => {
    const { host } = world;
    await host.send("work", message("race1", "race", "never"), message("race2", "race", "ok"));
    await host.outcome("race2", "deferred");
    const [one, two] = [await event(world, "race1"), await event(world, "race1")];
    for (const [page, name, verb] of [[one, "Skip", "Skip"], [two, "Resubmit", "Resubmit"]]) {
      await press(page, name);
      await page.getByRole("dialog").getByLabel("Reason").fill(`by ${name}`);
      await page.getByRole("dialog").getByRole("button", { name: verb, exact: true }).waitFor();
    }
    await one.getByRole("dialog").getByRole("button", { name: "Skip", exact: true }).click();
    await host.outcome("race1", "skipped");
    await two.getByRole("dialog").getByRole("button", { name: "Resubmit", exact: true }).click();
    await two.getByRole("dialog").getByRole("alert").getByText("Conflict: your action had no effect").waitFor();
    await two.getByRole("dialog").getByText(/skipped since/).waitFor();
    await two.keyboard.press("Escape");
    assert.equal((await host.get("events/race1?endpoint=work")).outcome, "skipped");
    await close(one);
    await close(two);
  });

  // How long a first request takes cannot be chosen: its answer is made up, and the repeat goes to the host.
  test("a repeat that comes too early is no conflict, and is the same request", async () => {
    const { host } = world;
    await host.send("work", message("early1", "earl", "never"));
    await host.outcome("early1", "failed");
    const page = await event(world, "early1");
    const keys = [];
    await page.route("**/api/events/early1/skip*", (route) => {
      keys.push(route.request().headers()["idempotency-key"]);
      if (keys.length > 1) return route.continue();
      return route.fulfill({ status: 409, contentType: "application/problem+json", body: JSON.stringify({ title: "Conflict", status: 409, detail: "still being answered", code: "SPR0217" }) });
    });
    await press(page, "Skip");
    await confirm(page, "Skip");
    await page.getByRole("dialog").getByRole("alert").getByText("Request already in progress").waitFor();
    await page.getByRole("dialog").getByRole("button", { name: "Skip", exact: true }).click();
    await host.outcome("early1", "skipped");
    assert.equal(keys[0], keys[1]);
    await close(page);
  });

  test("two operators at the very same time: exactly one wins", async () => {
    const { host } = world;
    await host.send("work", message("tie1", "tie", "once"), message("tie2", "tie", "ok"));
    await host.outcome("tie2", "deferred");
    const both = [await event(world, "tie1"), await event(world, "tie1")];
    const names = ["Skip", "Resubmit"];
    for (const [n, page] of both.entries()) {
      await press(page, names[n]);
      await page.getByRole("dialog").getByLabel("Reason").fill(names[n]);
    }
    await Promise.all(both.map((page, n) => page.getByRole("dialog").getByRole("button", { name: names[n], exact: true }).click()));
    const ended = await Promise.all(both.map((page) => Promise.race([
      page.locator("#notes .toast.good").first().waitFor().then(() => "won"),
      page.locator("[role=alert], #notes .toast.bad").filter({ hasText: /[Cc]onflict/ }).first().waitFor().then(() => "lost"),
    ])));
    assert.deepEqual(ended.toSorted(), ["lost", "won"]);
    await host.outcome("tie1", ended[0] === "won" ? "skipped" : "completed");
    for (const page of both) await close(page);
  });
}
