// Scopes, waits and promises of workflows, on the test host. `run` copies this into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";

import * as sdk from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";
import * as workflows from "./sprag/workflow.js";
import { createCases } from "./test_scope_cases.js";

const { handler } = sdk;
const { workflow } = workflows;
const cases = createCases({ ...sdk, ...workflows, state });
const createHost = (run) => new TestHost(handler({ Flow: workflow({ receives: ["A", "B"] }, run) }));

for (const [name, { run, events, result, phase = "completed", kind, text = "" }] of Object.entries(cases)) {
  test(name, async () => {
    const host = createHost(run);
    let last = await host.deliver("Flow", { sessionId: "s" });
    for (const event of events) {
      if (typeof event === "number") last = (await host.advance(event)).at(-1) ?? last;
      else last = await host.deliver(event[0], { sessionId: "s", json: event[1] });
    }
    if (phase === "failed") {
      assert.equal(last.kind, kind, last.text);
      assert.ok(last.text.includes(text), last.text);
    } else {
      const flow = host.workflow("Flow", "s");
      assert.deepEqual([flow.phase, flow.output], [phase, result], flow.error?.text);
    }
  });
}

test("a test and a plain handler can use races while a workflow waits", async () => {
  const Plain = async () => void (await Promise.any([1]));
  const host = new TestHost(handler({ Flow: workflow((w) => w.sleep(10)), Plain }));
  assert.equal((await Promise.race([host.deliver("Flow", { sessionId: "s" })])).result, "done");
  assert.equal((await host.deliver("Plain", { sessionId: "s" })).result, "done");
});

test("a failure after a wait is logged, unless a later wait throws it", async () => {
  for (const [timeouts, count] of [
    [[5, 5], 1],
    [[5, 100], 0],
  ]) {
    const host = createHost(async (w) => {
      const branch = w.receive("A").then(() => Promise.reject(new Error("late")));
      for (const timeout of timeouts) await w.wait([branch], { timeout }).catch(() => {});
      await w.receive("B");
    });
    await host.deliver("Flow", { sessionId: "s" });
    await host.advance(10);
    const { logs } = await host.deliver("A", { sessionId: "s" });
    assert.deepEqual(
      logs.map(({ text }) => text),
      Array(count).fill("a promise has failed after its wait had ended: Error: late"),
    );
  }
});

test("invalid arguments of scopes and waits", async () => {
  const host = createHost((w) => {
    assert.throws(() => w.scope(w.sleep(1)), /a scope's body must be a function/);
    assert.throws(() => w.scope(() => {}, { timeOut: 1 }), /timeOut/);
    assert.throws(() => w.sleep(1, { cancellable: 0 }), /cancellable must be a boolean/);
    assert.throws(() => w.wait(w.sleep(1)), /promises must be an array of promises/);
    assert.throws(() => w.wait([async () => {}]), /an item of promises must be a promise/);
    assert.throws(() => w.wait([]), /wait needs a promise or a timeout/);
  });
  const { result, text } = await host.deliver("Flow", { sessionId: "s" });
  assert.equal(result, "done", text);
});
