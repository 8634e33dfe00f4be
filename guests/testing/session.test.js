// `state.session`, on the test host. `run` copies this into a new project.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";

import { handler } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";
import { workflow } from "./sprag/workflow.js";

const create = (Event) => new TestHost(handler({ Event }));
const count = () => state.session.setJson("n", (state.session.getJson("n") ?? 0) + 1);

async function succeed(host, sessionId) {
  const run = await host.deliver("Event", { sessionId });
  assert.equal(run.result, "done", run.text);
}

test("each session has its own keys, under its escaped id", async () => {
  const host = create(count);
  host.state.session("a/b").setJson("n", 10);
  for (const sessionId of ["a", "a/b", "a%2Fb", "a"]) await succeed(host, sessionId);
  const stored = Object.fromEntries([...host.state.keys()].map((key) => [key, host.state.getJson(key)]));
  assert.deepEqual(stored, { "$session/a/n": 2, "$session/a%2Fb/n": 11, "$session/a%252Fb/n": 1 });
  assert.deepEqual([host.state.session("a").keys(), host.state.session("a").getJson("n")], [["n"], 2]);
});

test("keys can be swapped, removed and given a time to live", async () => {
  const host = create(() => {
    assert.equal(state.session.compareAndSet("a", "0", "2"), false);
    assert.equal(state.session.compareAndSet("a", "1", "3"), true);
    assert.deepEqual([state.session.get("a"), state.session.getText("a")], [Uint8Array.of(51), "3"]);
    state.session.remove("b");
    state.session.set("c", "", { ttl: 1000 });
    state.session.setJson("d", 1, { ttl: 1000 });
  });
  const session = host.state.session("s").set("a", "1").set("b", "1").set("e", "1");
  assert.deepEqual([session.delete("e"), session.has("e"), session.getText("a")], [true, false, "1"]);
  await succeed(host, "s");
  assert.deepEqual(session.keys(), ["a", "c", "d"]);
  await host.advance(1000);
  assert.deepEqual(session.keys(), ["a"]);
});

test("a scan pages through one session", async () => {
  const keys = (prefix, options) => state.session.scan(prefix, options).map(({ key }) => key);
  const host = create(() => {
    assert.deepEqual(keys("", { limit: 2 }), ["b/1", "b/2"]);
    assert.deepEqual(keys("", { after: "b/2", limit: 2 }), ["c"]);
    assert.deepEqual(keys("b/"), ["b/1", "b/2"]);
    assert.equal(state.scan("").length, 6);
  });
  host.state.session("a").set("b/1", "").set("b/2", "").set("c", "");
  host.state.session("a/b").set("3", "");
  host.state.session("ab").set("4", "");
  host.state.set("shared", "");
  await succeed(host, "a");
});

test("a missing session, an empty key and a long key fail the run", async () => {
  const longest = "k".repeat(1024 - "$session/s/".length);
  await succeed(
    create(() => state.session.set(longest, "")),
    "s",
  );
  for (const [code, sessionId, text] of [
    [count, undefined, /send it with a session id/],
    [() => state.session.scan(""), undefined, /send it with a session id/],
    [() => state.session.get(""), "s", /the key is empty/],
    [() => state.session.get("é".repeat(507)), "s", /the key has 1014 bytes and its session's prefix 11/],
  ]) {
    const run = await create(code).deliver("Event", { sessionId });
    assert.equal(run.kind, "state-invalid");
    assert.match(run.text, text);
  }
  assert.throws(count, /outside a handler/);
});

test("overlapping runs of two hosts keep their sessions", async () => {
  const events = new EventEmitter();
  const first = create(() => once(events, "second").then(count));
  const second = create(() => void events.emit("second"));
  await Promise.all([succeed(first, "first"), succeed(second, "second")]);
  assert.deepEqual([...first.state.keys()], ["$session/first/n"]);
});

test("a workflow can use it only in a step", async () => {
  const host = create(workflow((w) => w.step("count", count).then(count)));
  const run = await host.deliver("Event", { sessionId: "s" });
  assert.deepEqual([run.kind, host.state.session("s").getJson("n")], ["needs-step", 1]);
});
