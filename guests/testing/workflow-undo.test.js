// Undos as JavaScript declares them, on the test host. `run` copies this into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";

import { failed, handler } from "./sprag/index.js";
import { TestHost } from "./sprag/testing/index.js";
import { CANCEL_WORKFLOW, workflow } from "./sprag/workflow.js";

const nothing = () => {};
const refuse = () => failed("refused", "no");
const UNDONE = { undo: nothing };
const SHIELDED = { cancellable: false };

async function start(run, options) {
  const host = new TestHost(handler({ Flow: workflow({ receives: ["Go"] }, run) }), options);
  const first = await host.deliver("Flow", { sessionId: "s" });
  const flow = () => host.workflow("Flow", "s");
  return {
    host,
    first,
    flow,
    cancel: () => host.deliver(CANCEL_WORKFLOW, { sessionId: "s" }),
    state: () => [flow().phase, ...flow().tries.flatMap(({ name, result }) => (result === "done" ? [name] : []))],
  };
}

test("an undo gets its own key, the result and the arguments, and its value is ignored", async () => {
  const seen = [];
  const undo = (key, ...values) => {
    seen.push(values);
    const cyclic = { key };
    return Object.assign(cyclic, { cyclic });
  };
  const { cancel, flow, state } = await start(
    async (w) => {
      await w.step("book", () => ({ at: new Date(0) }), { args: ["hotel"], undo });
      await w.call("billing", { type: "Charge", undo });
      await w.receive("Go");
    },
    { call: () => ({ json: 7 }) },
  );
  await cancel();
  assert.deepEqual(state(), ["cancelled", "book", "undo call Charge at billing", "undo book"]);
  assert.deepEqual(seen, [[7], [{ at: "1970-01-01T00:00:00.000Z" }, "hotel"]]);
  assert.equal(new Set(flow().tries.map(({ key }) => key)).size, 3);
});

test("a step whose response was lost is finished and undone, and an untried one is not", async () => {
  let isUp = false;
  const { host, cancel, state } = await start(async (w) => {
    await w.step("book", () => assert.ok(isUp), UNDONE);
    await w.step("pay", nothing, UNDONE);
  });
  await cancel();
  assert.deepEqual(state(), ["running"]);
  isUp = true;
  await host.advance(1_000);
  assert.deepEqual(state(), ["cancelled", "book", "undo book"]);
});

test("a sibling between two tries is undone before the catch", async () => {
  let isUp = false;
  const { host, state } = await start(async (w) => {
    const work = (w) => Promise.all([w.step("pay", () => assert.ok(isUp), UNDONE), w.step("ship", refuse)]);
    await w.scope(work).catch(() => w.step("apologise", nothing));
  });
  isUp = true;
  await host.advance(1_000);
  assert.deepEqual(state(), ["completed", "pay", "undo pay", "apologise"]);
});

test("a failed workflow undoes only when it is cancelled", async () => {
  for (const fail of [
    (w) => w.step("transfer", refuse),
    (w) => w.step("transfer", refuse, SHIELDED),
    (w) => w.scope((w) => w.step("transfer", refuse, SHIELDED)),
    (w) => Promise.all([w.receive("Go"), w.step("transfer", refuse, SHIELDED)]),
    (w) => w.step("transfer", refuse, UNDONE),
    () => Promise.reject(new Error("a bug")),
  ]) {
    const { cancel, state } = await start(async (w) => {
      await w.step("debit", nothing, UNDONE);
      await fail(w);
    });
    assert.deepEqual(state(), ["failed", "debit"], String(fail));
    await cancel();
    assert.deepEqual(state(), ["cancelled", "debit", "undo debit"], String(fail));
  }
});

test("a shielded step that is refused after the cancellation leads to the undos", async () => {
  let transfer = () => assert.fail("the bank is down");
  const { host, cancel, state } = await start(async (w) => {
    await w.step("debit", nothing, UNDONE);
    await w.step("transfer", () => transfer(), SHIELDED);
  });
  await cancel();
  transfer = refuse;
  await host.advance(1_000);
  assert.deepEqual(state(), ["cancelled", "debit", "undo debit"]);
});

test("so does one that was opened before the function has received the cancellation", async () => {
  let isUp = false;
  const { host, cancel, state } = await start(async (w) => {
    await w.step("debit", () => assert.ok(isUp), UNDONE);
    await w.step("transfer", refuse, SHIELDED);
  });
  await cancel();
  isUp = true;
  await host.advance(1_000);
  assert.deepEqual(state(), ["cancelled", "debit", "undo debit"]);
});

test("an unreadable signal undoes only if the function does more than refuse it", async () => {
  const read = async (w) => {
    await w.step("reserve", nothing, UNDONE);
    return (await w.receive("Go")).json();
  };
  const readLate = async (w) => {
    const signal = await w.receive("Go");
    await w.step("reserve", nothing, UNDONE);
    return signal.json();
  };
  for (const [run, expected, deadLetters] of [
    [(w) => w.scope((w) => w.scope(read)), ["running", "reserve"], 1],
    [(w) => w.scope(read).catch(() => null), ["completed", "reserve", "undo reserve"], 0],
    [(w) => w.scope(read).catch(() => Promise.reject(refuse())), ["failed", "reserve", "undo reserve"], 0],
    [(w) => w.scope(readLate), ["failed", "reserve", "undo reserve"], 0],
  ]) {
    const { host, flow, state } = await start(run);
    await host.deliver("Go", { sessionId: "s", body: "{" });
    assert.deepEqual([state(), flow().deadLetters.length], [expected, deadLetters], String(run));
  }
});

test("a hand-written compensation that fails holds the undos back", async () => {
  const { cancel, state } = await start(async (w) => {
    await w.step("debit", nothing, UNDONE);
    await w.receive("Go").finally(() => w.step("refund", refuse, SHIELDED));
  });
  await cancel();
  assert.deepEqual(state(), ["failed", "debit"]);
});

test("a failed undo waits for a repair, unseen by the function", async () => {
  let undo = refuse;
  const { flow, state } = await start(async (w) => {
    const work = async (w) => {
      await w.step("first", nothing, UNDONE);
      await w.step("second", nothing, { undo: () => undo() });
      throw failed("declined", "no");
    };
    return w.scope(work).catch((error) => error.kind);
  });
  assert.deepEqual([...state(), flow().error.kind], ["failed", "first", "second", "refused"]);
  undo = nothing;
  await flow().resubmit();
  assert.deepEqual(
    [...state(), flow().output],
    ["completed", "first", "second", "undo second", "undo first", "declined"],
  );
});

test("a restart needs the undos to be dropped", async () => {
  const run = (drops) => async (w, message) => {
    if (message.body.length > 0) return w.receive("Go");
    await w.scope((w) => w.step("bill", nothing, UNDONE));
    if (drops) w.dropUndos();
    return w.restart(1);
  };
  const refused = await start(run(false));
  assert.match(refused.flow().error.text, /restart would forget the undo of `step bill`.*dropUndos/);
  const restarted = await start(run(true));
  await restarted.cancel();
  assert.deepEqual(restarted.state(), ["cancelled", "bill"]);
});

test("a step with an undo cannot give up", async () => {
  for (const limit of [{ giveUpAfter: 1 }, { maxAttempts: 1 }]) {
    const { first } = await start((w) => w.step("book", nothing, { ...limit, ...UNDONE }));
    assert.equal(first.kind, "workflow-invalid");
    assert.match(first.text, /`step book` has an undo, so it cannot give up/);
  }
});
