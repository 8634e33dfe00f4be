// Handlers without a host or a database.

import assert from "node:assert/strict";
import { test } from "node:test";
import { JsonNumber, deliver, discard, failed } from "@sprag/client/service";

const run = (handler, message = {}) => deliver({ Test: handler }, { type: "Test", ...message });

test("deliver returns the result with exact numbers", async () => {
  const json = { id: 820982911946154508n, rate: new JsonNumber("0.1234567890123456789") };
  const echo = (message) => message.reply({ type: message.session, json: message.json() });
  assert.deepEqual(await run(echo, { json, session: "s1" }), { result: "done", reply: { type: "s1", data: json } });
});

test("a return value is ignored, but a returned discard is not", async () => {
  assert.deepEqual(await run(() => failed("ignored")), { result: "done" });
  assert.deepEqual(await run(() => discard("old")), { result: "discard", reason: "old" });
});

test("* gets the types without a handler, including the names of inherited methods", async () => {
  const handlers = { Known: () => discard("own"), "*": (message) => discard(message.type) };
  assert.equal((await deliver(handlers, { type: "Known" })).reason, "own");
  assert.equal((await deliver(handlers, { type: "toString" })).reason, "toString");
  assert.equal((await deliver({}, { type: "constructor" })).kind, "unknown-type");
});

test("a stack has every cause, and none of an error's other properties", async () => {
  const inner = Object.assign(new Error("inner"), { password: "hunter2" });
  const outer = new Error("outer \ud800", { cause: new AggregateError([inner], "several") });
  inner.cause = outer;
  const { kind, text, stack } = await run(() => Promise.reject(outer));
  assert.deepEqual([kind, text], ["exception", "outer \ufffd"]);
  assert.match(stack, /^Error: outer.*Caused by: AggregateError: several.*Caused by: Error: inner/s);
  assert.doesNotMatch(stack, /hunter2/);
});

test("a thrown value need not be an error", async () => {
  for (const value of [undefined, null, "text", Object.create(null)]) {
    assert.equal((await run(() => Promise.reject(value))).kind, "exception");
  }
});

test("an invalid effect throws when it is added", async () => {
  const valid = { entity: "out", type: "Out" };
  const cases = [
    [(message) => message.publish({ type: "Out" }), /entity must be a string/],
    [(message) => message.publish({ ...valid, sessionId: "s" }), /unknown member sessionId/],
    [(message) => message.publish({ ...valid, json: NaN }), /NaN/],
    [(message) => message.publish({ ...valid, json: 1, body: "1" }), /not both/],
    [(message) => message.publish({ ...valid, body: {} }), /as json/],
    [(message) => message.publish({ ...valid, body: "\ud800" }), /surrogate/],
    [(message) => message.publish({ ...valid, at: new Date(NaN) }), /at must be a Date/],
    [(message) => message.publish({ ...valid, properties: { list: [] } }), /property list/],
    [(message) => message.setTimer("t", -1, { type: "Out" }), /delay/],
    [(message) => message.setTimer("t", 3651 * 86_400_000, { type: "Out" }), /3,650 days/],
    [(message) => message.handoff("why", { expectedBy: "soon" }), /expectedBy/],
  ];
  for (const [add, pattern] of cases) {
    assert.deepEqual(await run((message) => assert.throws(() => add(message), pattern)), { result: "done" });
  }
});

test("an effect is copied when it is added", async () => {
  const { reply } = await run((message) => {
    const json = { count: 1 };
    message.reply({ type: "Count", json });
    json.count = 2;
  });
  assert.deepEqual(reply.data, { count: 1 });
});

test("an effect after the handler's end throws", async () => {
  let kept;
  await run((message) => (kept = message));
  assert.throws(() => kept.publish({ entity: "out", type: "Late" }), /already ended/);
});
