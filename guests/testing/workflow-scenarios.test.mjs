// Runs the workflow suite's scenarios on the SDK's test host:
// node --import ../javascript/sprag/testing/register.js workflow-scenarios.test.mjs
//
// The test host has no queues, so this file carries calls to their callees, and checks of `expect.events` only the
// signals that become dead letters.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { failed } from "../javascript/sprag/index.js";
import { TestHost } from "../javascript/sprag/testing/index.js";
import { CANCEL_WORKFLOW } from "../javascript/sprag/workflow.js";
import * as handler from "../workflows/javascript/handler.js";

const WORKFLOWS = ["Script", "Other"];
const SIGNALS = ["Go", "Stop", "Item"];
const UNITS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Node.js has no TOML parser. */
function readSuite() {
  const script = `import json, pathlib, tomllib
read = lambda path: tomllib.loads(pathlib.Path(path).read_text("utf-8"))
paths = sorted(path for edition in ("both", "2026") for path in pathlib.Path(edition).rglob("*.toml"))
scenarios = {f"{path.parent.name}/{path.stem}": read(path) for path in paths}
print(json.dumps({"scenarios": scenarios, "skips": read("../skipped-scenarios.toml")["skip"]}))`;
  const cwd = new URL("../workflows/scenarios", import.meta.url);
  return JSON.parse(execFileSync("python3", ["-c", script], { cwd }));
}

function matches(actual, expected) {
  if (expected === "null") return actual === null || actual === undefined;
  if (typeof expected !== "object") return actual === expected;
  if (Array.isArray(expected) && actual?.length !== expected.length) return false;
  return Object.entries(expected).every(([name, value]) => matches(actual?.[name], value));
}

function assertMatches(actual, expected) {
  assert.ok(matches(actual, expected), `expected ${JSON.stringify(expected)}, but got ${JSON.stringify(actual)}`);
}

class Scenario {
  /** The results of the current step's deliveries. */
  runs = [];
  /** Functions that return each call's current reply, by id. The latest is also under `undefined`. */
  replies = new Map();
  /** The workflows' unanswered calls. */
  calls = new Set();
  started = new Map();
  seenDeadLetters = new Set();

  constructor({ http = [], given }) {
    this.stubs = http;
    this.host = new TestHost(handler, {
      now: new Date("2030-01-01T00:00:00Z"),
      http: (request) => this.respond(request),
      call: (call) => void this.calls.add({ call }),
    });
    for (const [key, value] of Object.entries(given?.state.work ?? {})) this.host.state.setJson(key, value);
  }

  respond({ url }) {
    const stub = this.stubs.find((it) => it.times !== 0 && url.startsWith(it.url.replace("*", "")));
    if (stub.times) stub.times--;
    return stub.error ? new Error(stub.error) : { status: stub.status };
  }

  /** Returns a function that gives the message's current reply. */
  async deliver({ type, session, body }) {
    const content = typeof body === "string" ? { body } : { json: body };
    const before = this.findWorkflow(type, session);
    const run = await this.host.deliver(type, { sessionId: session, replyTo: "caller", ...content });
    this.runs.push(run);
    if (before?.phase !== "running" && this.findWorkflow(type, session)) {
      this.started.set(`${type}/${session}`, { type, session });
      return () => replyOf(this.host.workflow(type, session));
    }
    if (run.result === "done") return () => ({ status: "completed", body: run.published[0]?.json() });
    const error = run.result === "discard" ? "discarded" : (run.kind ?? run.reason);
    return () => ({ status: "failed", error, text: run.text ?? run.reason });
  }

  findWorkflow(type, session) {
    try {
      return WORKFLOWS.includes(type) ? this.host.workflow(type, session) : undefined;
    } catch (error) {
      assert.match(error.message, /^no workflow/);
      return undefined;
    }
  }

  async carryCalls() {
    let before;
    do {
      before = this.runs.length;
      for (const pending of this.calls) await this.carryCall(pending);
    } while (this.runs.length > before);
  }

  async carryCall(pending) {
    const { call } = pending;
    const { eventType: type, sessionId: session } = call;
    pending.reply ??= await this.deliver({ type, session, body: call.text() });
    if (call.cancelled)
      pending.cancel ??= await this.deliver({ type: CANCEL_WORKFLOW, session, body: { workflow: type } });
    const { status, body, error, text } = pending.reply();
    if (status === "pending") return;
    this.calls.delete(pending);
    this.runs.push(await call.respond(error ? failed(error, text) : { json: body }));
  }

  async advance(duration) {
    const [, count, unit] = /^(\d+)([a-z]+)$/.exec(duration);
    for (let rest = count * UNITS[unit]; rest > 0;) {
      // A callee's answer must arrive on time.
      const part = this.calls.size > 0 ? Math.min(rest, 500) : rest;
      this.runs.push(...(await this.host.advance(part)));
      await this.carryCalls();
      rest -= part;
    }
  }

  async play({ send, call, query, advance, expect = {}, ...unknown }) {
    assert.deepEqual(unknown, {});
    this.runs = [];
    if (send) await this.deliver(send);
    if (call) {
      const reply = await this.deliver(call);
      this.replies.set(call.id, reply).set(undefined, reply);
    }
    await this.carryCalls();
    if (advance) await this.advance(advance);
    const { reply, ...effects } = expect;
    if (reply) {
      const actual = query ? await this.deliver(query) : this.replies.get(reply.id);
      assertMatches({ id: reply.id, ...actual() }, { status: reply.error ? "failed" : "completed", ...reply });
    }
    this.check(effects);
  }

  check({ published, http, state, absent, workflows = [], events = [], ...unknown }) {
    assert.deepEqual(unknown, {});
    const messages = this.runs.flatMap((run) => run.published).filter(({ entity }) => entity !== "caller");
    const sent = messages.map((it) => ({ to: it.entity, type: it.eventType, body: it.json() }));
    const requests = this.runs.flatMap((run) => run.requests);
    if (published) assertMatches(sent, published);
    if (http) assertMatches(requests, http);
    for (const [key, value] of Object.entries(state?.work ?? {})) assertMatches(this.host.state.getJson(key), value);
    for (const key of absent?.work ?? []) assert.equal(this.host.state.has(key), false, key);

    const flows = [...this.started.values()].map(({ type, session }) => {
      const { phase, status, output, error, waitingFor, deadLetters } = this.host.workflow(type, session);
      return { type, session, phase, status, result: output, error, waiting_for: waitingFor, deadLetters };
    });
    for (const expected of workflows) {
      if (expected.phase === "not-started") assert.equal(this.findWorkflow(expected.type, expected.session), undefined);
      else assertMatches(flows.find((flow) => matches(flow, expected)) ?? flows, expected);
    }
    const letters = flows.flatMap((flow) => flow.deadLetters).filter((letter) => !this.seenDeadLetters.has(letter));
    for (const letter of letters) this.seenDeadLetters.add(letter);
    const rejected = events.filter(({ type, outcome }) => SIGNALS.includes(type) && outcome === "dead-lettered");
    assert.deepEqual(
      letters.map(({ eventType, reason }) => [eventType, reason]),
      rejected.map(({ type, error }) => [type, error]),
    );
  }
}

function replyOf({ phase, output, error }) {
  if (phase === "running") return { status: "pending" };
  if (phase === "completed") return { status: "completed", body: output, content_type: "application/json" };
  return { status: "failed", error: error.kind, text: error.text };
}

const { scenarios, skips } = readSuite();

test("every skipped scenario exists", () => {
  for (const name of skips.flatMap((skip) => skip.scenarios)) assert.ok(name in scenarios, name);
});

for (const [name, file] of Object.entries(scenarios)) {
  const skip = skips.find((it) => it.languages.includes("javascript") && it.scenarios.includes(name));
  test(name, { skip: skip?.reason }, async () => {
    const scenario = new Scenario(file);
    for (const step of file.step) await scenario.play(step);
  });
}
