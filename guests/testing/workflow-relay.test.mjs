// Tests the test host's workflows, and runs the workflow suite's scenarios through it:
// SPRAG=PATH node --import ../javascript/sprag/testing/register.js workflow-relay.test.mjs

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

import { failed, handler, publish, reply } from "../javascript/sprag/index.js";
import * as state from "../javascript/sprag/state.js";
import { TestHost } from "../javascript/sprag/testing/index.js";
import { CANCEL_WORKFLOW, workflow } from "../javascript/sprag/workflow.js";
import * as sqlHandler from "../workflows/javascript-sql/handler.js";
import * as suiteHandler from "../workflows/javascript/handler.js";

const SUITE = fileURLToPath(new URL("../workflows", import.meta.url));
const NOW = new Date("2030-01-01T00:00:00Z");

function createHost(flow, options = {}, others = {}) {
  const module = handler({ Flow: workflow({ receives: ["Go"] }, flow), ...others });
  return new TestHost(module, { now: NOW, ...options });
}

test("a step commits once, and its changes to memory are undone", async () => {
  const flow = async (w) => {
    const seen = [];
    await w.step("count", () => {
      seen.push("step");
      state.setJson("count", (state.getJson("count") ?? 0) + 1);
      publish({ entity: "out", eventType: "Counted" });
    });
    return seen;
  };
  const host = createHost(flow, { crashSteps: true });
  const run = await host.deliver("Flow");
  const { output, tries, published } = host.workflow("Flow");
  assert.deepEqual(output, []);
  assert.equal(host.state.getJson("count"), 1);
  assert.deepEqual([run.published.length, published.length], [1, 1]);
  assert.deepEqual(
    tries.map(({ result, attempt, key }) => [result, attempt, key]),
    [
      ["crashed", 1, tries[0].key],
      ["done", 1, tries[0].key],
    ],
  );
});

test("advance returns one run for each retry", async () => {
  const host = createHost((w) => w.step("pay", () => assert.fail("down"), { maxAttempts: 3 }));
  await host.deliver("Flow");
  const runs = await host.advance(60_000);
  const delays = host.workflow("Flow").tries.map(({ at }) => at - NOW);
  assert.deepEqual(delays, [0, 1000, 3000]);
  assert.equal(runs.at(-1).kind, "gave-up");
  assert.equal(Number(host.now) - NOW, 60_000);
});

test("a resubmission repeats the failed step or call", async () => {
  let isDown = true;
  const flow = async (w) => {
    await w.step("pay", () => {
      if (isDown) throw failed("down", "the bank is down");
    });
    return w.call("shipping", { type: "Ship" });
  };
  const host = createHost(flow, { call: () => failed("full", "no van is free") });
  assert.equal((await host.deliver("Flow")).kind, "down");
  isDown = false;
  assert.equal((await host.workflow("Flow").resubmit()).kind, "full");
  host.call = () => ({ json: 7 });
  assert.equal((await host.workflow("Flow").resubmit()).result, "done");
  assert.equal(host.workflow("Flow").output, 7);
  await assert.rejects(host.workflow("Flow").resubmit(), /no failure to resubmit/);
});

test("a stubbed call gets the cancellation, and stays open until its answer", async () => {
  const host = createHost((w) => w.call("shipping/north", { type: "Ship", json: 1 }));
  await host.deliver("Flow", { sessionId: "s" });
  await host.deliver(CANCEL_WORKFLOW, { sessionId: "s" });
  const { phase, calls } = host.workflow("Flow", "s");
  const [{ entity, sessionId, cancelled }] = calls;
  assert.deepEqual([phase, entity, sessionId, cancelled, calls[0].json()], ["running", "shipping/north", "s", true, 1]);
  await calls[0].respond(failed("stopped", "it has stopped"));
  assert.equal(host.workflow("Flow", "s").phase, "cancelled");
  await assert.rejects(calls[0].respond({}), /already has an answer/);
});

test("a compensation without a shield does not run, and gets a warning", async (t) => {
  const printed = t.mock.method(console, "warn", () => {}).mock;
  async function cancel(options) {
    const host = createHost((w) => w.receive("Go").finally(() => w.step("refund", () => {}, options)));
    await host.deliver("Flow");
    await host.deliver(CANCEL_WORKFLOW);
    const { phase, tries } = host.workflow("Flow");
    assert.equal(phase, "cancelled");
    return { steps: tries.map(({ name }) => name), warnings: host.warnings };
  }
  assert.deepEqual(await cancel({ cancellable: false }), { steps: ["refund"], warnings: [] });
  const { steps, warnings } = await cancel({});
  assert.deepEqual([steps, warnings.length], [[], 1]);
  assert.match(warnings[0], /`step refund`.*`cancellable: false`/);
  assert.deepEqual(
    printed.calls.map((call) => call.arguments[0]),
    warnings,
  );
});

test("a call reaches the handler at its own endpoint, and is refused outside the destinations", async () => {
  const flow = async (w) => [
    await w.call("orders", { type: "Ping", session: "callee" }),
    await w.call("other", { type: "Ping" }).catch((error) => error.kind),
  ];
  const others = { Ping: () => void reply({ eventType: "Pong", json: "pong" }) };
  const host = createHost(flow, { endpoint: "orders", destinations: ["orders"] }, others);
  await host.deliver("Flow");
  assert.deepEqual(host.workflow("Flow").output, ["pong", "call-refused"]);
});

test("a failed start does not block its session, and one message id can be delivered twice", async () => {
  const host = createHost(async (_, message) => {
    if (message.json() === "bad") throw failed("bad", "it is bad");
    return message.messageId;
  });
  assert.equal((await host.deliver("Flow", { json: "bad", messageId: "m" })).kind, "bad");
  assert.throws(() => host.workflow("Flow"), /no workflow Flow has started/);
  assert.equal((await host.deliver("Flow", { json: "good", messageId: "m" })).result, "done");
  assert.equal(host.workflow("Flow").output, "m");
});

test("signals that are rejected, left over or late become dead letters", async () => {
  const host = createHost(async (w) => {
    (await w.receive("Go")).json();
    await w.sleep(1000);
  });
  await host.deliver("Flow");
  assert.equal((await host.deliver("Go", { body: "{", messageId: "bad" })).reason, "bad-body");
  await host.deliver("Go", { json: 1 });
  await host.deliver("Go", { json: 2, messageId: "left" });
  await host.advance(1000);
  assert.equal((await host.deliver("Go", { json: 3, messageId: "late" })).reason, "not-received");
  const letters = host.workflow("Flow").deadLetters.map(({ messageId, reason }) => `${messageId} ${reason}`);
  assert.deepEqual(letters, ["bad bad-body", "left not-received", "late not-received"]);
});

test("a stub's exception fails the test, and leaves the pipe usable", async () => {
  const flow = (w) => w.step("get", async () => (await fetch("https://api.invalid/")).status);
  await assert.rejects(createHost(flow, { http: () => assert.fail("unexpected") }).deliver("Flow"), /unexpected/);
  const host = createHost(flow, { http: () => ({ status: 201 }) });
  await host.deliver("Flow");
  assert.equal(host.workflow("Flow").output, 201);
});

test("more hosts than the server keeps open run concurrently", async () => {
  const hosts = Array.from({ length: 12 }, () => createHost(async (w) => (await w.receive("Go")).json()));
  await Promise.all(hosts.map((host) => host.deliver("Flow")));
  await Promise.all(hosts.map((host, json) => host.deliver("Go", { json })));
  assert.deepEqual(
    hosts.map((host) => host.workflow("Flow").output),
    [...hosts.keys()],
  );
});

test("results and the inputs of calls have the body limit", async () => {
  const text = "x".repeat(100);
  for (const flow of [async () => text, (w) => w.call("shipping", { type: "Ship", json: text })]) {
    const run = await createHost(flow, { limits: { body: 50 } }).deliver("Flow");
    assert.equal(run.kind, "output-limit");
    assert.match(run.text, /has 102 bytes; the limit is 50/);
  }
});

test("a message behind a failed workflow says that it is parked", async () => {
  const host = createHost((w) => w.step("pay", () => Promise.reject(failed("declined", "half an emoji: \ud83d"))));
  assert.equal((await host.deliver("Flow")).text, "step pay: half an emoji: \ufffd");
  const run = await host.deliver("Go");
  assert.equal(run.result, "transient");
  assert.match(run.text, /parked behind a failed workflow/);
});

function runInChild(env, flow = "(w) => w.sleep(1)") {
  const sdk = new URL("../javascript/sprag/", import.meta.url);
  const script = `
    const { handler } = await import("${sdk}index.js");
    const { workflow } = await import("${sdk}workflow.js");
    const { TestHost } = await import("${sdk}testing/index.js");
    const host = new TestHost(handler({ Plain() {}, Flow: workflow({}, ${flow}) }));
    console.log((await host.deliver("Plain")).result);
    console.log((await host.deliver("Flow")).result);`;
  const flags = ["--import", `${sdk}testing/register.js`, "--input-type=module", "--eval", script];
  // The shell ends once the server, which has inherited the last pipe, has ended too.
  const shell = ["-c", '{ "$@" 3>&1; } | cat', "sh", process.execPath, ...flags];
  return spawnSync("sh", shell, { env: { ...process.env, ...env }, encoding: "utf8" });
}

test("only workflows need sprag, and its absence is explained", () => {
  const { stdout, stderr } = runInChild({ SPRAG: "/nonexistent/sprag" });
  assert.equal(stdout, "done\n");
  assert.match(stderr, /workflow tests need `\/nonexistent\/sprag test --pipe`.*\n.*set the variable SPRAG/);
});

test("the server lets the test's process end, and deletes its files", (t) => {
  const directory = mkdtempSync(join(tmpdir(), "sprag-relay-"));
  t.after(() => rmSync(directory, { recursive: true }));
  assert.equal(runInChild({ TMPDIR: directory }).stdout, "done\ndone\n");
  assert.deepEqual(readdirSync(directory), []);
});

test("a step that never settles does not keep the test's process running", () => {
  assert.equal(runInChild({}, '(w) => w.step("hang", () => new Promise(() => {}))').stdout, "done\n");
});

/** Node.js has no TOML parser. */
function readScenarios() {
  const script = `import json, pathlib, tomllib
paths = sorted(pathlib.Path().glob("*/*.toml"))
print(json.dumps({str(path): tomllib.loads(path.read_text("utf-8")) for path in paths if path.parent.name != "rust"}))`;
  return JSON.parse(execFileSync("python3", ["-c", script], { cwd: join(SUITE, "scenarios") }));
}

// The server checks the expectations, with the effects that this host reports.
for (const [name, { given, http: stubs }] of Object.entries(readScenarios())) {
  test(name, async () => {
    const http = ({ url }) => {
      const stub = stubs.find((it) => it.times !== 0 && url.startsWith(it.url.replace("*", "")));
      if (stub.times) stub.times--;
      return stub.error ? new Error(stub.error) : { status: stub.status };
    };
    const host = new TestHost(name.startsWith("sql/") ? sqlHandler : suiteHandler, { http, sql: () => 1 });
    for (const [key, value] of Object.entries(given?.state?.work ?? {})) host.state.setJson(key, value);
    await host[Symbol.for("sprag.runScenario")](join(SUITE, "scenarios", name), join(SUITE, "sprag.toml"));
  });
}
