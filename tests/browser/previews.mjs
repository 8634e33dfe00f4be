// An action applies to exactly what its dialog showed, whatever another operator or a sender does meanwhile.

import assert from "node:assert/strict";
import { join } from "node:path";

import { close, confirm, toast } from "./actions.mjs";
import { Host, go, loaded, tab, test, until } from "./host.mjs";
import { WORKFLOW_CONFIG, reached } from "./workflows.mjs";

const work = (id, session, body, type = "Work") => ({ id, session, type, body });
const conflict = (page, text) => page.getByRole("dialog").getByRole("alert").getByText(text).waitFor();
const outcomeOf = async (host, id) => (await host.get(`events/${id}?endpoint=work`)).outcome;

// `other` is the host of the second operator and of the senders.
export async function skipPreviewedSession(page, host, other = host) {
  await other.send("work", work("early-1", "early", "never"), work("early-2", "early", "ok"));
  await host.outcome("early-2", "deferred");
  await until("the session is unlocked", async () => (await host.get("sessions?session=early")).items[0]?.parked === 1);
  await go(page, host, "sessions?session=early");
  await page.getByRole("button", { name: "Skip session early" }).click();
  await page.getByRole("button", { name: "Skip 2 messages" }).waitFor();
  await other.send("work", work("late-1", "early", "never"), work("late-2", "early", "never"));
  await host.outcome("late-2", "deferred");
  await confirm(page, "Skip 2 messages");
  await toast(page, "Skip the session early: completed");
  await host.outcome("late-1", "failed");
  await host.outcome("early-2", "skipped");
  assert.equal((await host.get("events/early-2?endpoint=work")).message.body, "ok", "a skipped message keeps its body");

  await page.getByRole("button", { name: "Skip session early" }).click();
  await page.getByRole("dialog").getByText("late-1", { exact: true }).waitFor();
  await other.post("events/late-1/resubmit", { endpoint: "work", body: "ok" });
  await host.outcome("late-2", "failed");
  await confirm(page, /^Skip \d/);
  await conflict(page, /has changed since the preview: event "late-2" blocks it/);
  await page.getByRole("button", { name: "Close" }).click();
  assert.equal(await outcomeOf(host, "late-2"), "failed");
}

export async function repairPreviewedGroup(page, host, other = host) {
  const fail = async (id) => {
    await other.send("work", work(id, id, "once", "Previewed"));
    await host.outcome(id, "failed");
  };
  for (const id of ["shown-1", "shown-2", "shown-3"]) await fail(id);
  await go(page, host, "groups?type=Previewed");
  await page.getByRole("button", { name: /^Resubmit group/ }).dblclick();
  await page.getByText("Resubmit 3 events?").waitFor();
  assert.equal(await page.locator("dialog").count(), 1);
  await fail("unseen");
  await other.post("events/shown-2/skip", { endpoint: "work", reason: "by a colleague" });
  await host.outcome("shown-2", "skipped");
  await confirm(page, "Resubmit 3 events");
  await toast(page, "Resubmit 3 events: 2 completed, 1 refused");
  assert.match(await page.getByRole("list", { name: "Refused" }).innerText(), /^shown-2 .*since the preview$/);
  const outcomes = await Promise.all(["shown-1", "shown-2", "shown-3", "unseen"].map((id) => outcomeOf(host, id)));
  assert.deepEqual(outcomes, ["completed", "skipped", "completed", "failed"]);
}

export function previews(world) {
  test("previews of sessions, groups, dead letters, endpoints and versions", async (t) => {
    const host = new Host(world.host.toml, world.host.handlers);
    t.after(() => host.stop());
    await host.start();
    const page = await tab(world.browser, host);

    await t.test("a session's skip leaves later messages, and refuses another blocker", () =>
      skipPreviewedSession(page, host),
    );
    await t.test("a group's repair leaves later failures, and names a changed one", () =>
      repairPreviewedGroup(page, host),
    );

    await t.test("a group's action has the filter that was just typed", async () => {
      await host.send("work", work("code-1", "code-1", "bad+1", "Coded"), work("code-2", "code-2", "bad+2", "Coded"));
      await host.outcome("code-1", "failed");
      await host.outcome("code-2", "failed");
      await go(page, host, "groups?type=Coded");
      await page.getByLabel("Session", { exact: true }).fill("code-2");
      await page.getByRole("button", { name: /^Skip group/ }).click({ delay: 50 });
      await page.getByRole("dialog").getByText("Filter: endpoint work, type Coded, session code-2").waitFor();
      await confirm(page, "Skip 1 event");
      await host.outcome("code-2", "skipped");
      assert.equal(await outcomeOf(host, "code-1"), "failed");
    });

    await t.test("dead letters are dropped by the filter, and never run afterwards", async () => {
      const kill = async (id, type) => {
        await host.send("work", work(id, id, "dead", type));
        await until(`${id} is a dead letter`, async () => (await host.get(`dead-letters?session=${id}`)).items[0]);
      };
      await kill("hidden", "Kept");
      await kill("matching", "Doomed");
      await go(page, host, "dead-letters?type=Doomed");
      await page.getByRole("button", { name: "Drop matching in work…" }).click();
      await page.getByRole("dialog").getByText("Filter: queue work, type Doomed").waitFor();
      await kill("newer", "Doomed");
      await confirm(page, "Drop 1 dead letter");
      await toast(page, "Drop 1 dead letter: completed");
      const left = (await host.get("dead-letters")).items.map((letter) => letter.event_id);
      assert.deepEqual(left.toSorted(), ["hidden", "newer"]);
      assert.equal(await outcomeOf(host, "matching"), "skipped");
      assert.equal((await host.get("groups?type=Doomed")).items[0].count, 1);
    });

    await t.test("a resumption does not end a later pause", async () => {
      await host.post("endpoints/other/pause", { reason: "first" });
      await go(page, host, "endpoints");
      await page.getByRole("button", { name: "Resume other" }).click();
      await host.post("endpoints/other/resume", {});
      await host.post("endpoints/other/pause", { reason: "the database is gone" });
      await confirm(page, "Resume");
      await conflict(page, /the database is gone/);
      await page.goBack();
      await page.locator("dialog").waitFor({ state: "detached" });
    });

    await t.test("a promotion or a withdrawal of a version that was replaced is a conflict", async () => {
      const deploy = (file, ...options) => {
        const component = join(process.env.SPRAG_REPOSITORY, "guests/out", file);
        const deployed = host.sprag("deploy", component, "--name", "ledger", "--force", ...options);
        assert.equal(deployed.code, 0, deployed.stderr);
      };
      const states = async () => (await host.get("handlers/ledger/history")).versions.map(({ state }) => state);
      deploy("test-noop.wasm", "--shadow");
      await go(page, host, "handlers/ledger");
      await page.getByRole("button", { name: "Promote" }).click();
      await page.getByText("Promote version 2?").waitFor();
      deploy("test-counter.wasm", "--shadow");
      const before = await states();
      await confirm(page, "Promote");
      await conflict(page, /version 1 is live, and version 3 is on trial/);
      assert.deepEqual(await states(), before);
      await page.getByRole("button", { name: "Close" }).click();

      await page.getByText("Version 3 is on trial").waitFor();
      await page.getByRole("button", { name: "Roll back", exact: true }).click();
      await page.getByText("Withdraw version 3?").waitFor();
      deploy("test-noop.wasm");
      await confirm(page, "Roll back");
      await conflict(page, /version 2 is live, and no version is on trial/);
      await page.getByRole("button", { name: "Close" }).click();
      await page.getByRole("button", { name: "Make 3 live" }).click();
      await page.getByRole("dialog").getByText("Its trial was withdrawn").waitFor();
    });
    await close(page);
  });

  test("on a touch screen, a cancellation has the typed filter and only the previewed workflows", async (t) => {
    const handlers = { script: "guests/out/workflows-rust.wasm", conformance: "guests/out/conformance-rust.wasm" };
    const host = new Host(WORKFLOW_CONFIG, handlers);
    t.after(() => host.stop());
    await host.start();
    const waiter = (session, type) => ({ session, type, body: { receive: ["Item"] } });
    await host.send("work", waiter("a", "Script"), waiter("b", "Script"), waiter("c", "Other"));
    await reached(host, { status: "waiting" }, 3);
    const page = await tab(world.browser, host, {
      hasTouch: true,
      isMobile: true,
      viewport: { width: 820, height: 1180 },
    });
    await go(page, host, "workflows?status=waiting");
    await page.getByLabel("Type", { exact: true }).tap();
    await page.keyboard.type("Script");
    await page.getByRole("button", { name: "Cancel matching…" }).tap();
    await page.getByRole("button", { name: "Preview" }).tap();
    await page.getByRole("heading", { name: "Included (2)" }).waitFor();
    await page.getByRole("dialog").getByText("Filter: status waiting, type Script").waitFor();
    await loaded(page, /type=Script/);

    await host.send("work", waiter("d", "Script"), { session: "b", type: "Item", body: {} });
    await reached(host, { session: "d", status: "waiting" }, 1);
    await reached(host, { status: "completed" }, 1);
    await confirm(page, "Cancel 2 workflows");
    await toast(page, "Cancel 2 workflows: 1 completed, 1 refused");
    assert.match(await page.getByRole("list", { name: "Outcomes" }).innerText(), /^Script · b /);
    const cancelled = (await host.get("workflows?status=cancelled")).items;
    assert.deepEqual(
      cancelled.map(({ session }) => session),
      ["a"],
    );
    await close(page);
  });
}
