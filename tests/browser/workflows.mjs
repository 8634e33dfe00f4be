// The pages of a session, of a workflow and of all workflows. guests/workflows/README.md describes the scripts.

import assert from "node:assert/strict";

import { close, confirm, toast } from "./actions.mjs";
import { Host, QUICK_REFRESH, go, loaded, tab, test, until } from "./host.mjs";
import { LISTENERS } from "./samples.mjs";

export const WORKFLOW_CONFIG = `${LISTENERS}
[[endpoint]]
name = "work"
handlers = ["script"]
inbox = { mode = "transaction" }
publish = ["work"]

[[endpoint]]
name = "jobs"
handlers = ["conformance"]
# Successful runs are recorded too.
keep_bodies = true

[handler.script]
grant = ["state", "sql:embedded", "http:127.0.0.1"]

[handler.conformance]
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }
`;

const MARKUP = "<img src=x onerror=alert(1)>";
const ORDER = `order/${MARKUP}?&#`;
const HOUR = 3_600_000;

const script = (session, body, type = "Script") => ({ session, type, body });
const awaitGo = (session) => script(session, { receive: ["Go"] });
const column = (scope, title) => scope.locator(`td[data-title="${title}"]`).allInnerTexts();

export function reached(host, filter, count) {
  const path = `workflows/counts?${new URLSearchParams(filter)}`;
  return until(`${count} workflows match ${path}`, async () => (await host.get(path)).total === count);
}

async function populate(host) {
  const order = [
    { step: MARKUP, value: { note: MARKUP }, sessionCount: "visits" },
    { receive: ["Stop"], timeout: 100 },
    { call: "work", type: "Script", session: "parcel", json: { receive: ["Item"], timeout: HOUR } },
  ];
  await host.send(
    "work",
    script(ORDER, { seq: order }),
    script("broken", { seq: [{ step: "first" }, { step: "pay", fail: "declined" }] }),
    script("sql", { step: "long".repeat(25), sql: "SELECT 42 AS answer", errors: 1 }, "SqlScript"),
    ...["a", "b", "c"].map(awaitGo),
  );
  const timer = (name) => ({ op: "set-timer", name, delay: HOUR, event_type: "Reminder", body: "{}" });
  const steps = (id, ...list) => ({ id, session: "timed", type: "Conformance", body: { steps: list } });
  await host.send(
    "jobs",
    steps("set", timer("live"), timer("dropped"), { op: "state-set", key: "stock", value: "7" }),
    steps("cancel", { op: "cancel-timer", name: "dropped" }, { op: "state-get", key: "stock" }),
  );
  await host.outcome("cancel", "completed", "jobs");
  await reached(host, { status: "waiting" }, 5);
  await reached(host, { status: "failed" }, 1);
  await reached(host, { status: "completed" }, 1);
}

export function workflows(world) {
  test("sessions and workflows", async (t) => {
    const handlers = { script: "guests/out/workflows-rust.wasm", conformance: "guests/out/conformance-rust.wasm" };
    const host = new Host(WORKFLOW_CONFIG, handlers);
    t.after(() => host.stop());
    await host.start();
    await populate(host);
    const page = await tab(world.browser, host);
    const region = (name) => page.getByRole("region", { name, exact: true });
    const operations = page.getByRole("list", { name: "Operations" }).locator("> li");
    const orderPage = `sessions/${encodeURIComponent(ORDER)}`;
    const orderTimeline = `workflows/${encodeURIComponent(ORDER)}?type=Script&endpoint=work`;

    await t.test(
      "a session's page begins with its wait, and has its state and the session that it called",
      async () => {
        await go(page, host, orderPage);
        assert.equal(await page.locator("main h2").first().textContent(), "Waiting for");
        assert.match(await region("Waiting for").innerText(), /since \d\d:\d\d:\d\d.*called session parcel/s);
        assert.deepEqual(
          [await column(region("State"), "Key"), await column(region("State"), "Value")],
          [["visits"], ["1"]],
        );
        await region("Linked sessions").getByRole("link", { name: "parcel" }).click();
        await loaded(page, /sessions\/parcel$/);
        assert.match(await region("Waiting for").innerText(), /Script waits for Item.*times out in/s);
      },
    );

    await t.test("a cancelled timer does not look pending", async () => {
      await go(page, host, "sessions/timed");
      assert.deepEqual(await column(region("Timers"), "Timer"), ["live"]);
      await go(page, host, "scheduled?session=timed");
      const dropped = page.getByRole("row", { name: /dropped/ });
      assert.match(await dropped.innerText(), /cancelled timer.*will not fire/s);
      assert.equal(await dropped.getByRole("button", { name: /^Cancel/ }).count(), 0);
      assert.equal(
        await page
          .getByRole("row", { name: /live/ })
          .getByRole("button", { name: /^Cancel/ })
          .count(),
        1,
      );
    });

    await t.test("an event's page has its state reads and SQL, after a click", async () => {
      await go(page, host, "events/cancel?endpoint=jobs");
      assert.equal(await page.getByLabel("Value", { exact: true }).count(), 0);
      await page.getByRole("list", { name: "State reads" }).getByText("stock").click();
      assert.equal(await page.getByLabel("Value", { exact: true }).innerText(), "7");
      await go(page, host, "sessions/sql");
      await page
        .getByRole("row", { name: /try failed/ })
        .getByRole("link")
        .first()
        .click();
      await page.getByRole("list", { name: "SQL statements" }).getByText("SELECT 42 AS answer").click();
      assert.equal(await page.locator('td[data-title="answer"]').innerText(), "42");
      await loaded(page);
      assert.equal(
        await page.getByRole("button", { name: /Retry|Run again/ }).count(),
        0,
        "the workflow has completed",
      );
    });

    await t.test("the timeline has each operation in its place, and a refresh keeps an opened row", async () => {
      await go(page, host, orderTimeline);
      assert.deepEqual(await operations.locator(".badge").allInnerTexts(), ["completed", "timed-out", "open"]);
      const step = await operations.first().locator(".bar").first().boundingBox();
      const call = await operations.last().locator(".bar").boundingBox();
      const axis = await operations.last().locator(".track").boundingBox();
      const boxes = JSON.stringify({ axis, step, call });
      assert.ok(step.x === axis.x && call.x > step.x, `the step begins the axis, and the call follows: ${boxes}`);
      assert.ok(call.x + call.width >= axis.x + axis.width - 1, `the open call reaches its end: ${boxes}`);
      await page.keyboard.press("j");
      await page.keyboard.press("Enter");
      assert.deepEqual(JSON.parse(await operations.first().getByLabel("Result").innerText()), { note: MARKUP });
      await operations.last().locator("summary").click();
      await host.send("work", script("parcel", { delivered: true }, "Item"));
      await reached(host, { session: ORDER, status: "completed" }, 1);
      await page.keyboard.press("r");
      assert.deepEqual(JSON.parse(await operations.last().getByLabel("Result").innerText()), { delivered: true });
      assert.equal(await operations.last().locator("summary:focus").count(), 1);
      assert.equal(await page.locator("main img").count(), 0);
    });

    await t.test("a long timeline has pages, and can show only its failures", async () => {
      const detail = await host.get("workflows/detail?session=broken");
      const [first, failed] = detail.timeline;
      // The last page of a long journal is faked, because 1,000 real steps would take several seconds.
      const timeline = [
        { ...first, position: 1_001 },
        { ...failed, position: 1_002 },
      ];
      const fake = { ...detail, operations: 1_002, earlier: 1_001, timeline };
      const isLatestPage = (url) => url.pathname === "/api/workflows/detail" && !url.searchParams.has("before");
      await page.route(isLatestPage, (route) => route.fulfill({ json: fake }));
      await go(page, host, "workflows/broken");
      await page.getByText("1,001 to 1,002 of 1,002 operations").waitFor();
      await page.getByText("Only open or failed").click();
      assert.match(await page.locator(".operations li:visible").innerText(), /1,002.*step pay.*declined/s);
      await page.keyboard.press("p");
      await loaded(page, /before=1001/);
      assert.deepEqual(await operations.locator(".position").allInnerTexts(), ["1", "2"]);
      await page.unroute(isLatestPage);
    });

    await t.test("a group is signalled after a preview, without the workflows that match later", async () => {
      await go(page, host, "workflows");
      assert.ok(await page.getByRole("button", { name: "Signal matching…" }).isDisabled());
      assert.match(await region("Counts").innerText(), /3 wait for Go, the oldest for \d+ (second|minute)/);
      await page.getByRole("link", { name: "3 wait for Go" }).click();
      await loaded(page, /waiting_for=receive\+Go/);
      assert.deepEqual((await column(page, "Session")).toSorted(), ["a", "b", "c"]);
      await page.getByRole("button", { name: "Signal matching…" }).click();
      await confirm(page, "Preview", { reason: null, Signal: "Go", Body: "not JSON" });
      await page.getByRole("dialog").getByRole("alert").getByText(/JSON/).waitFor();
      await confirm(page, "Preview", { reason: null, Body: '"approved"' });
      await page.getByRole("heading", { name: "Included (3)" }).waitFor();
      await host.send("work", awaitGo("late"));
      await reached(host, { waiting_for: "Go" }, 4);
      await confirm(page, "Signal 3 workflows");
      await toast(page, "Signal 3 workflows: 3 completed");
      await reached(host, { waiting_for: "Go" }, 1);
      assert.equal((await host.get("workflows/detail?session=a")).output.text, '"approved"');
    });

    await t.test("a cancellation needs a reason, which the audit page shows", async () => {
      await go(page, host, "workflows/late");
      await page.getByRole("button", { name: "Cancel…" }).click();
      await confirm(page, "Preview", { reason: null });
      await page.getByRole("heading", { name: "Included (1)" }).waitFor();
      await confirm(page, "Cancel 1 workflow", { reason: null });
      await page.getByText("Reason is required for the audit log.").waitFor();
      await confirm(page, "Cancel 1 workflow", { reason: "ordered twice" });
      await toast(page, "Cancel 1 workflow: completed");
      await reached(host, { session: "late", status: "cancelled" }, 1);
      await go(page, host, "audit");
      assert.match(await page.getByRole("row", { name: /ordered twice/ }).innerText(), /cancel/);
    });

    await t.test("an action that applies to no workflow says why", async () => {
      await go(page, host, "workflows?session=late");
      await page.getByRole("button", { name: "Retry matching…" }).click();
      const dialog = page.getByRole("dialog", { name: "Nothing to retry" });
      assert.match(await dialog.getByRole("list", { name: "Left out" }).innerText(), /cancelled.*late/s);
      await page.keyboard.press("Escape");
    });

    await t.test("a failed workflow names its suspect signal, which can be dropped or corrected", async () => {
      const approval = (id) => ({ id, ...script("approval", {}, "Go") });
      const notice = page.getByRole("group", { name: "Suspect signal" });
      await host.send("work", script("approval", { receive: ["Go"], member: "by" }), approval("first-approval"));
      await reached(host, { session: "approval", status: "failed" }, 1);
      await go(page, host, "workflows/approval");
      await notice.getByRole("button", { name: "Drop the signal…" }).click();
      await confirm(page, "Drop the signal");
      await notice.waitFor({ state: "detached" });

      await host.send("work", approval("second-approval"));
      await reached(host, { session: "approval", status: "failed" }, 1);
      const { event_id: wake } = await host.get("workflows/detail?session=approval");
      await go(page, host, `events/${wake}`);
      assert.match(await notice.getByRole("link").getAttribute("href"), /second-approval/);
      await notice.getByRole("button", { name: "Correct the signal…" }).click();
      assert.equal(await page.getByRole("dialog").getByLabel("Body").inputValue(), "{}");
      await confirm(page, "Correct the signal", { Body: '{"still":"wrong"}' });
      await toast(page, "Correct the signal: failed again");

      await go(page, host, "events/second-approval");
      assert.equal(await page.getByRole("button", { name: /^Run/ }).count(), 0);
      await notice.getByRole("button", { name: "Correct the signal…" }).click();
      assert.equal(await page.getByRole("dialog").getByLabel("Body").inputValue(), '{"still":"wrong"}');
      const colleague = host.sprag("resubmit", "second-approval", "--body", '{"also":"wrong"}');
      assert.equal(colleague.code, 1, colleague.stderr);
      await confirm(page, "Correct the signal", { Body: '{"by":"legal"}' });
      await page.getByRole("dialog").getByText("has run since the preview").waitFor();
      await page.getByRole("button", { name: "Close" }).click();
      await notice.getByRole("button", { name: "Correct the signal…" }).click();
      await confirm(page, "Correct the signal", { Body: '{"by":"legal"}' });
      await toast(page, "Correct the signal: completed");
      await reached(host, { session: "approval", status: "completed" }, 1);
    });

    await t.test("the awaited signal is preselected, and a named step can be retried", async () => {
      await host.send("work", script("item", { receive: ["Item"] }));
      await reached(host, { session: "item", status: "waiting" }, 1);
      await go(page, host, "workflows/item");
      await page.getByRole("button", { name: "Signal…" }).click();
      assert.equal(await page.getByRole("dialog").getByLabel("Signal", { exact: true }).inputValue(), "Item");
      await go(page, host, "workflows/broken");
      await page.getByRole("button", { name: "Retry a step…" }).click();
      await confirm(page, "Preview", { reason: null, Step: "2 step pay" });
      await page.getByRole("heading", { name: "Included (1)" }).waitFor();
      await confirm(page, "Retry 1 workflow");
      await toast(page, "Retry 1 workflow: failed again");
    });

    await t.test("a refused signal that is replayed fails again", async () => {
      await host.send("work", script("item", "not JSON", "Item"));
      await until("it is a dead letter", async () => (await host.get("dead-letters?session=item")).items[0]);
      await go(page, host, "dead-letters?session=item");
      await page.getByRole("button", { name: "Replay matching in work…" }).click();
      await confirm(page, "Replay 1 dead letter");
      await toast(page, /Replay 1 dead letter: failed again.*the signal has become a dead letter: bad-body/);
    });

    await t.test("the pages fit a narrow window", async () => {
      await page.setViewportSize({ width: 360, height: 740 });
      const [failedTry] = (await host.get("workflows/detail?session=sql")).timeline[0].tries;
      const failedTryPage = `events/${failedTry.event_id}`;
      for (const path of [orderPage, orderTimeline, failedTryPage, "sessions/broken", "workflows/sql", "workflows"]) {
        await go(page, host, path);
        assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), path);
      }
    });
    await close(page);

    await t.test("a reader sees no result and no action, and a list by age does not refresh by itself", async () => {
      const token = host.sprag("token", "create", "reader", "--role", "reader").stdout.trim();
      const reader = await tab(world.browser, host, { token, ...QUICK_REFRESH });
      await go(reader, host, orderTimeline);
      assert.equal(await reader.locator("code.result").count(), 0);
      await go(reader, host, "workflows/broken");
      const actions = reader.getByRole("group", { name: "Actions" }).getByRole("button", { disabled: true });
      assert.deepEqual(await actions.allInnerTexts(), ["Retry…", "Retry a step…", "Signal…", "Cancel…"]);

      await reader.clock.install();
      let counts = 0;
      await reader.route("**/api/workflows/counts*", (route) => {
        counts += 1;
        return route.continue();
      });
      await go(reader, host, "workflows?until=1h");
      await reader.clock.runFor(60_000);
      // A refresh that the clock had started would be sent before this page's request.
      await go(reader, host, "audit");
      assert.equal(counts, 1);
      await close(reader);
    });
  });

  test("the timeline shows each cancellation and the scope that it ended", async (t) => {
    const handlers = { script: "guests/out/workflows-rust.wasm", conformance: "guests/out/conformance-rust.wasm" };
    const host = new Host(WORKFLOW_CONFIG, handlers);
    t.after(() => host.stop());
    await host.start();
    const deadline = { try: { scope: { sleep: HOUR }, timeout: 100 }, only: "timed-out", catch: { receive: ["Go"] } };
    await host.send("work", script("scoped", deadline));
    await reached(host, { waiting_for: "Go" }, 1);
    await host.send("work", script("scoped", { reason: MARKUP }, "sprag.CancelWorkflow"));
    await reached(host, { status: "cancelled" }, 1);

    const page = await tab(world.browser, host);
    await go(page, host, "workflows/scoped");
    const operations = page.getByRole("list", { name: "Operations" }).locator("> li");
    assert.deepEqual(await operations.locator(".badge").allInnerTexts(), ["timed-out", "cancelled", "cancelled"]);
    assert.match(await operations.nth(1).innerText(), /in scope #1/);
    const cancellations = page.getByRole("region", { name: "Cancellations", exact: true });
    assert.deepEqual(await column(cancellations, "Cancelled"), ["Scope #1", "The workflow"]);
    assert.ok((await column(cancellations, "Reason"))[1].includes(MARKUP));
    assert.equal(await page.locator("main img").count(), 0);
  });
}
