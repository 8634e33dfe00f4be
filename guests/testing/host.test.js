// The parts of TestHost that the comparison with the runtime cannot cover. `run` copies this into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";

import * as http from "./sprag/http.js";
import { context, discard, handler, schedule, setTimer } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";

const url = "https://api.test/charges";
const now = new Date("2030-01-01T00:00:00Z");
const deliver = (Event, options, message) => new TestHost(handler({ Event }), options).deliver("Event", message);

test("the clock is frozen only inside the handler", async () => {
  const run = await deliver(() => schedule({ entity: "q", eventType: "T", json: new Date() }, Date.now() + 5), { now });
  assert.deepEqual([run.published[0].at - now, run.published[0].json()], [5, now.toJSON()]);
  assert.notEqual(Date.now(), now.getTime());
});

test("fetch reaches the stub, and fails without one", async () => {
  const call = async () => discard(await (await fetch(url, { method: "POST", body: "7" })).text());
  assert.equal((await deliver(call, { http: (request) => ({ json: request.json() + 1 }) })).reason, "8");
  assert.equal((await deliver(call)).kind, "http-denied");
});

test("an HTTP failure is the handler's, and a stub's exception is the test's", async () => {
  const call = () => void http.get(url, { timeout: 5 }).success();
  assert.equal((await deliver(call)).kind, "http-denied");
  const busy = await deliver(call, { http: () => ({ status: 503, headers: { "Retry-After": "7" } }) });
  assert.deepEqual([busy.result, busy.retryAfter, busy.requests.length], ["transient", 7000, 1]);
  await assert.rejects(deliver(call, { http: () => assert.fail("wrong request") }), /wrong request/);
});

test("a SQL parameter of the wrong type is named", async () => {
  const run = await deliver(() => sql.execute("db", "", [{ tag: "decimal", val: "1.50" }, {}]));
  assert.match(run.text, /parameters\[1\] must be/);
});

test("SQL rows have the host's types, and a failed run commits no statement", async () => {
  const query = () => assert.deepEqual(sql.query("db", "SELECT", [now]), [{ count: 1n, at: now }]);
  assert.equal((await deliver(query, { sql: ({ parameters: [at] }) => [{ count: 1, at }] })).result, "done");
  assert.deepEqual((await deliver(query, { sql: () => [] })).statements, []);
  assert.match((await deliver(query, { sql: () => new Error("deadlock") })).text, /deadlock/);
});

test("typed SQL passes numbers, arrays and JSON, and errors have their code", async () => {
  const db = sql.database("db");
  const row = { count: 3, big: 2n ** 60n, tags: ["a", null], details: { n: [1] }, at: now };
  const echo = ({ parameters }) => [Object.fromEntries(Object.keys(row).map((name, i) => [name, parameters[i]]))];
  const run = await deliver(
    () => {
      assert.deepEqual(db.one("SELECT", Object.values(row)), row);
      assert.equal(db.execute("UPDATE", [sql.json([1])]), 1);
      assert.throws(() => db.query("SELECT", [[new Map()]]), /parameters\[0\]\[0\] must be/);
    },
    { sql: echo },
  );
  assert.deepEqual([run.result, run.statements[1].parameters], ["done", [[1]]]);
  const duplicate = () => Object.assign(new Error("duplicate"), { code: "23505" });
  const insert = () => assert.throws(() => db.execute("INSERT"), { code: "23505" });
  assert.equal((await deliver(insert, { sql: duplicate })).result, "done");
});

test("overlapping deliveries lose no update", async () => {
  const host = new TestHost(handler({ Event: async () => state.setJson("n", ((await state.getJson("n")) ?? 0) + 1) }));
  await Promise.all([host.deliver("Event"), host.deliver("Event")]);
  assert.equal(host.state.getJson("n"), 2);
});

test("console output is logged", async () => {
  const print = () => console.log(context.attempt(), context.metadata().attributes);
  const run = await deliver(print, {}, { attempt: 3, metadata: { attributes: { source: "/shop" } } });
  assert.deepEqual(run.logs, [{ level: "info", text: "3 { source: '/shop' }" }]);
});

test("mistakes in a test are reported", async () => {
  await assert.rejects(
    deliver(() => {}, {}, { session: "s" }),
    /unknown key session/,
  );
  await assert.rejects(new TestHost(handler({})).deliver("Typo"), /does not claim Typo/);
  assert.throws(() => state.get("key"), /outside a handler/);
});

test("advancing the clock fires recurring timers and expires keys", async () => {
  const Tick = () => {
    state.set(String(Date.now() - now), "", { ttl: 1500 });
    setTimer("tick", 1000, { eventType: "Tick" });
  };
  const host = new TestHost(handler({ Tick }), { now });
  assert.match((await host.deliver("Tick")).text, /a timer needs a session/);
  await host.deliver("Tick", { sessionId: "s" });
  assert.equal((await host.advance(2500)).length, 2);
  assert.deepEqual([[...host.state.keys()], host.timers[0].message.at - now], [["2000"], 3000]);
});

test("a timer under a second recurs only 32 times", async () => {
  for (const [delay, results] of [
    [999, [...Array(31).fill("done"), "failed"]],
    [1000, Array(40).fill("done")],
  ]) {
    const host = new TestHost(handler({ Tick: () => setTimer("tick", delay, { eventType: "Tick" }) }), { now });
    await host.deliver("Tick", { sessionId: "s" });
    const runs = await host.advance(40_000);
    assert.deepEqual(
      runs.map((run) => run.result),
      results,
    );
    assert.equal((await host.deliver("Tick", { sessionId: "s" })).result, "done");
  }
});
