// Refusals, unawaited work, rollbacks and wrapped errors in the test host. `run` copies this into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";

import * as outgoing from "sprag:handler/outgoing@0.1.7";

import * as http from "./sprag/http.js";
import { handler, publish, transient } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";
import { workflow } from "./sprag/workflow.js";
import { cases, delayedEffects, unawaited } from "./test_run_cases.js";

const deliver = (run, options) => new TestHost(handler({ Run: run }), options).deliver("Run");

test("a caught refusal fails the run, unless it is ignored", async () => {
  const run = () => fetch("https://metrics.invalid/").then(assert.fail, () => {});
  assert.equal((await deliver(run)).kind, "http-denied");
  assert.equal((await deliver(run, { ignoreRefusals: ["http:metrics.*"] })).result, "done");
});

/** Runs a handler of test_run_cases.js. */
function deliverCase(name, options) {
  const note = (eventType) => publish({ entity: "out", eventType });
  return deliver(() => cases[name](note, "https://api.invalid"), { http: () => ({}), ...options });
}

test("the commit waits for requests and due timers, and drops later timers", async () => {
  const { published, logs } = await deliverCase("Unawaited", { ignoreRefusals: ["timer"] });
  assert.deepEqual(published.map((message) => message.eventType).sort(), unawaited.notes);
  assert.deepEqual(logs, []);
  assert.equal((await deliverCase("Published")).published.length, 2);
});

test("a later timer fails the run only if it would have an effect", async () => {
  assert.match((await deliverCase("Unawaited")).text, /a timer of 2 ms would publish a message/);
  const late = await deliverCase("Late");
  assert.deepEqual([late.kind, late.requests], ["refused", []]);
  const harmless = await deliverCase("Harmless");
  assert.deepEqual([harmless.result, harmless.published.length, harmless.logs], ["done", 1, []]);
});

test("the trial follows intervals and debounces, and warns of timers that keep repeating", async () => {
  for (const name of delayedEffects) assert.match((await deliverCase(name)).text, /would publish a message/, name);
  const { result, logs } = await deliverCase("Polling");
  assert.equal(result, "done");
  assert.match(logs.map(({ text }) => text).join(), /a timer of 5000 ms kept repeating/);
});

test("a later timer does not change the result of a step", async () => {
  const step = () => {
    const result = ["returned"];
    setTimeout(() => result.push("late"), 50);
    return result;
  };
  const host = new TestHost(handler({ Run: workflow({}, (w) => w.step("a", step)) }));
  await host.deliver("Run", { sessionId: "s" });
  assert.deepEqual(host.workflow("Run", "s").output, ["returned"]);
});

test("an error in unawaited work fails the run", async () => {
  const run = () => void setImmediate(() => setImmediate(() => JSON.parse("{")));
  assert.match((await deliver(run)).text, /SyntaxError/);
});

test("a rollback drops messages and state writes", async () => {
  const run = () => {
    const mark = outgoing.mark();
    publish({ entity: "out", eventType: "Dropped" });
    state.set("a", "1");
    outgoing.rollBack(mark);
    publish({ entity: "out", eventType: state.get("a") ? "Written" : "Unwritten" });
  };
  const { published } = await deliver(run);
  assert.deepEqual(
    published.map((message) => message.eventType),
    ["Unwritten"],
  );
});

test("the SDK's client and a library's error agree on what is transient", async () => {
  for (const [status, headers, isTransient] of [
    [401, {}, true],
    [403, {}, false],
    [403, { "retry-after": "7" }, true],
    [409, {}, true],
    [422, {}, false],
    [503, {}, true],
  ]) {
    const own = () => void http.get("https://a.invalid/").success();
    const library = () => {
      throw new Error("wrapper", { cause: Object.assign(new Error("refused"), { response: { status, headers } }) });
    };
    for (const run of [own, library]) {
      const { result } = await deliver(run, { http: () => ({ status, headers }) });
      assert.equal(result, isTransient ? "transient" : "failed", `${status}`);
    }
  }
});

test("a wrapper hides neither a transient failure nor its cause", async () => {
  const wrap = (cause) => () => {
    throw new Error("Failed query", { cause });
  };
  assert.equal((await deliver(wrap(transient("later")))).result, "transient");
  const { text } = await deliver(wrap(new Error("cannot reach postgres://app:secret@db/shop")));
  assert.equal(text, "Error: Failed query\ncaused by: cannot reach db");
});
