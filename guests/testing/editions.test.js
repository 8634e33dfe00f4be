// Refusals, rollbacks and wrapped errors in the test host. `run` copies this file into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";

import * as outgoing from "sprag:handler/outgoing@0.1.6";

import * as http from "./sprag/http.js";
import { handler, publish, transient } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";

const deliver = (run, options) => new TestHost(handler({ Run: run }), options).deliver("Run");

test("a caught refusal fails the run of a new project, unless it is ignored", async () => {
  const run = () => fetch("https://metrics.invalid/").then(assert.fail, () => {});
  assert.equal((await deliver(run)).kind, "http-denied");
  assert.equal((await deliver(run, { ignoreRefusals: ["http:metrics.*"] })).result, "done");
  assert.equal((await deliver(run, { edition: 2026 })).result, "done");
});

test("a rollback drops messages and state writes in 2027", async () => {
  const run = () => {
    const mark = outgoing.mark();
    publish({ entity: "out", eventType: "Dropped" });
    state.set("a", "1");
    outgoing.rollBack(mark);
    publish({ entity: "out", eventType: state.get("a") ? "Written" : "Unwritten" });
  };
  const types = async (options) => (await deliver(run, options)).published.map((message) => message.eventType);
  assert.deepEqual(await types(), ["Unwritten"]);
  assert.deepEqual(await types({ edition: 2026 }), ["Dropped", "Written"]);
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
