// Builds JavaScript handlers, and checks `fetch`, top-level code and workflows: SPRAG=BINARY node component.test.mjs

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";

import { orderedPosts, runCases } from "./test_fetch_cases.js";
import { listen } from "./test_fetch_server.js";
import { delayedEffects, effects, unawaited } from "./test_run_cases.js";
import { createCases as createScopeCases } from "./test_scope_cases.js";
import { errors as topLevelErrors, files as topLevelFiles } from "./test_top_level_cases.js";

/** Creates a project with the imports of the conformance handler, whose engine is prepared already. */
async function createProject(t) {
  const parent = mkdtempSync(join(tmpdir(), "sprag-"));
  t.after(() => rmSync(parent, { recursive: true }));
  const run = (cwd, options) =>
    promisify(execFile)(process.env.SPRAG, options, { cwd, maxBuffer: Infinity }).catch((failure) => failure);
  await run(parent, ["new", "app", "--lang", "javascript", "--with", "state,config,http"]);
  const directory = join(parent, "app");
  const sprag = (...options) => run(directory, options);
  return {
    directory,
    sprag,
    configure(settings, host = "api.invalid") {
      const endpoint = `[[queue]]\nname = "q"\nrequires_session = false\n[[endpoint]]\nname = "e"\nsource.queue = "q"\nhandlers = ["app"]`;
      const handler = `[handler.app]\ngrant = ["state", "http:${host}"]\nconfig = {}\n${settings}`;
      writeFileSync(join(directory, "sprag.toml"), `${endpoint}\ninbox = { mode = "transaction" }\n${handler}`);
    },
    /** The code starts on line 2. */
    build(topLevel, handlers = "") {
      const imports = `import * as sdk from "./sprag/index.js"; import * as config from "./sprag/config.js";`;
      const exported = `export const { describe, handle } = sdk.handler({ ${handlers} });`;
      writeFileSync(join(directory, "handler.js"), [imports, topLevel, exported].join("\n"));
      return sprag("build");
    },
  };
}

test("fetch behaves as Node's does, and its errors become results", async (t) => {
  const { directory, sprag, build } = await createProject(t);
  const [a, b, ungranted] = [await listen(t), await listen(t), await listen(t)];
  const grants = JSON.stringify(["state", ...[a, b].map((origin) => `http:${new URL(origin).host}`)]);
  const settings = `[handler.app]\ngrant = ${grants}\nconfig = {}\nlimits = { time = "60s", http_requests = 200 }`;
  const endpoint = `[[queue]]\nname = "q"\nrequires_session = false\n[[endpoint]]\nname = "e"\nsource.queue = "q"\nhandlers = ["app"]`;
  writeFileSync(join(directory, "sprag.toml"), `${endpoint}\ninbox = { mode = "transaction" }\n${settings}`);
  copyFileSync(new URL("test_fetch_cases.js", import.meta.url), join(directory, "cases.js"));
  const built = await build(
    `import { orderedPosts, runCases } from "./cases.js"; import * as http from "./sprag/http.js";`,
    `Cases: async (message) => sdk.publish({ entity: "q", eventType: "T", json: await runCases(message.json()) }),
     Get: async (message) => void (await (await fetch(message.text())).text()),
     Bytes: (message) => console.log("is bytes:", http.get(message.text()).body instanceof Uint8Array),
     Clone: (message) => console.log("cloned:", structuredClone(message).eventType),
     Method: (message) => fetch(message.text(), { method: "a b" }).catch((error) => console.log(error.cause.code)),
     Order: (message) => {
       const responses = orderedPosts.map((post) => {
         const response = post(message.text() + "?first");
         http.get(message.text() + "?second");
         return response;
       });
       return Promise.all(responses).then(() => {});
     },
     Timeout: (message) => fetch(message.text(), { signal: AbortSignal.timeout(1) }),`,
  );
  assert.equal(built.code, undefined, built.stderr);
  const invoke = async (type, body, ...flags) =>
    (await sprag("invoke", "app", "--allow-http", "--type", type, "--body", body, ...flags)).stdout;

  const input = { a, b, network: true };
  const output = JSON.parse(await invoke("Cases", JSON.stringify(input), "--json"));
  assert.deepEqual(JSON.parse(output.published[0].body), await runCases(input));
  assert.match(await invoke("Get", `${a}/reset`), /transient.*connection-terminated/);
  assert.deepEqual(
    (await invoke("Order", `${a}/echo`)).match(/\?(first|second)/g),
    orderedPosts.flatMap(() => ["?first", "?second"]),
  );
  assert.match(await invoke("Bytes", `${a}/bytes`), /is bytes: true/);
  assert.match(await invoke("Clone", a), /cloned: Clone/);
  assert.match(await invoke("Method", `${a}/echo`), /HTTP-request-invalid/);
  assert.match(await invoke("Timeout", `${a}/silent`), /transient.*timed out/);
  const denied = await invoke("Get", `${a}/redirect?status=302&location=${ungranted}`);
  assert.match(denied, new RegExp(`http-denied.*add "http:${new URL(ungranted).host}"`));
});

/** Checks the `rejecting`, `clean` and `pending` handlers of a file. */
async function checkAsyncCases(t, file) {
  const { directory, sprag, build } = await createProject(t);
  const cases = new URL(file, import.meta.url);
  const { clean, pending, rejecting } = await import(cases);
  copyFileSync(cases, join(directory, "cases.js"));
  const built = await build(
    `import { clean, pending, rejecting } from "./cases.js"; const cases = { ...clean, ...pending, ...rejecting };`,
    `"*": (message) => cases[message.eventType]()`,
  );
  assert.equal(built.code, undefined, built.stderr);
  const invoke = async (type) => (await sprag("invoke", "app", "--type", type)).stdout;
  const failsInNode = (group, name) =>
    promisify(execFile)(process.execPath, [
      "--input-type=module",
      "-e",
      `(await import("${cases}")).${group}.${name}()`,
    ]).then(
      () => false,
      () => true,
    );

  for (const name of Object.keys(rejecting)) {
    assert.equal(await failsInNode("rejecting", name), true, name);
    assert.match(await invoke(name), /exception: (Error: lost|SyntaxError)/, name);
  }
  for (const name of Object.keys(clean)) {
    assert.equal(await failsInNode("clean", name), false, name);
    assert.match(await invoke(name), /^result +completed/, name);
  }
  for (const name of Object.keys(pending)) {
    assert.match(await invoke(name), /is an await missing[^]*result +completed/, name);
  }
}

test("unhandled rejections fail a run as they fail Node.js, and pending work gets a warning", (t) =>
  checkAsyncCases(t, "test_async_cases.js"));

test("the promises of aliases and subclasses are checked too", (t) => checkAsyncCases(t, "test_async_alias_cases.js"));

test("a run finishes its work, or fails and names the place", async (t) => {
  const { directory, sprag, configure, build } = await createProject(t);
  const origin = await listen(t);
  const limit = (time, settings = "") => configure(`limits.time = "${time}"\n${settings}`, new URL(origin).host);
  const source = readFileSync(new URL("test_run_cases.js", import.meta.url), "utf8");
  writeFileSync(join(directory, "cases.js"), source);
  const place = (mark) => `cases.js:${source.split("\n").findIndex((line) => line.endsWith(`// ${mark}`)) + 1}\\b`;
  // The random value makes each message repeat this code.
  const connecting = `import { connect } from "node:net"; try { connect(25, Math.random() + ".invalid"); } catch {}`;
  writeFileSync(join(directory, "lazy.js"), connecting);
  const built = await build(
    `import { cases } from "./cases.js"; ${connecting}
     const note = (eventType) => sdk.publish({ entity: "q", eventType });
     const bind = (run) => (run.length === 0 ? run : (message) => run(note, message.text()));`,
    `...Object.fromEntries(Object.entries(cases).map(([name, run]) => [name, bind(run)])),
     Lazy: async () => void (await import("./lazy.js")),`,
  );
  assert.equal(built.code, undefined, built.stderr);
  const invoke = async (type, ...flags) =>
    (await sprag("invoke", "app", "--allow-http", "--type", type, "--body", origin, ...flags)).stdout;
  const check = async (type, pattern) => assert.match(await invoke(type), new RegExp(pattern), type);

  limit("60s", `ignore_refusals = ["timer"]`);
  const { result, published, logs } = JSON.parse(await invoke("Unawaited", "--json"));
  assert.equal(result.status, "completed", result.detail);
  assert.deepEqual(published.map((message) => message.event_type).sort(), unawaited.notes);
  assert.deepEqual(
    logs.filter(({ level }) => level !== "debug"),
    [],
  );
  limit("60s");
  await check("Unawaited", `refused: a timer of 2 ms .*${place("later")}.* would publish a message`);
  await check("Late", "refused: a timer of 50 ms .* would send a request");
  const harmless = JSON.parse(await invoke("Harmless", "--json"));
  assert.deepEqual([harmless.result.status, harmless.published.length, harmless.logs], ["completed", 1, []]);
  for (const name of delayedEffects) await check(name, "refused: a timer .* would publish a message");
  await check("Polling", `a timer of 5000 ms .*${place("repeating")}.* kept repeating[^]*result +completed`);
  await check("Published", "first[^]*last[^]*result +completed");
  await check("Rejected", "exception: SyntaxError");
  await check("Ungranted", "failed.*http-denied");
  await check("Caught", `refused: node:net.connect .* HTTP API.*${place("socket")}.*"socket:mail.invalid:25"`);
  await check("Probes", "^result +completed");
  await check("Lazy", "^result +completed");
  await check("Hung", `awaits a promise that nothing can resolve .*${place("acquire")} in acquire`);
  await check("Pending", `awaits a promise that nothing can resolve .*${place("pending")}`);
  await check("Recursing", `exception: .*too much recursion .*${place("recurse")}`);
  await check("Growing", `memory-limit: .*${place("growing")}`);
  await check("Throwing", `trap: SyntaxError[^]*${place("throwing")}`);
  const names = Object.keys(effects);
  for (const name of names) {
    limit("60s", `ignore_refusals = ${JSON.stringify(names.filter((other) => other !== name))}`);
    await check("Effects", `refused: .*"${name}"`);
  }
  limit("1s", `ignore_refusals = ${JSON.stringify(names)}`);
  await check("Spinning", `timeout: .*${place("spin")} in spin`);
  await check("Sleeping", `timeout: .*waiting at ${place("sleeping")}`);
  await check("Effects", "result +completed");

  limit("60s", `isolation = "pooled"`);
  const step = (type, outcome) => [
    `[[step]]\nsend = { to = "q", type = "${type}", session = "${type}", body = "${origin}" }`,
    `expect = { events = [{ type = "${type}", outcome = "${outcome}" }], published = [], http = [] }`,
  ];
  // The run's end can cancel its request before or after it is sent.
  const leaving = step("Leaving", "dead-lettered").map((lines) => lines.replace(", http = []", ""));
  const scenario = [
    ...["faults = []", "[[http]]\nurl = '*'", ...step("Abandoning", "dead-lettered"), ...leaving],
    ...step("Following", "completed"),
  ];
  writeFileSync(join(directory, "pooled.toml"), scenario.join("\n"));
  const pooled = await sprag("test", "--no-build", "pooled.toml");
  assert.equal(pooled.code, undefined, `the work of a failed run must not continue in the next: ${pooled.stdout}`);
});

test("top-level calls that cannot work are named with their lines", async (t) => {
  const { build } = await createProject(t);
  const { code, stderr } = await build("try { config.get('a') } catch {}");
  assert.equal(code, 1);
  assert.match(stderr, /handler.js:2: .* config.get\(\).* Move the call into the handler/);
});

test("only statements with random values or timers run per message, and unused code may fail to load", async (t) => {
  const { directory, sprag, configure, build } = await createProject(t);
  configure(`ignore_refusals = ["package:bun", "package:canvas", "package:server", "package:storage"]`);
  for (const [name, text] of Object.entries(topLevelFiles)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true });
    writeFileSync(join(directory, name), text);
  }
  const { stderr } = await build(
    `import { started, report } from "./application.js";`,
    `async Event(message) {
       if (started.constructor !== Date || message.text() === "") throw new Error("here");
       sdk.log.info("report", JSON.stringify(await report()));
     }`,
  );
  assert.match(stderr, /warning: node_modules\/ids\/index.js:1: .* runs again for each message/);
  assert.match(stderr, /warning: application.js:\d+: top-level code calls new Date\(\)/);
  assert.match(stderr, /warning: node_modules\/canvas\/index.js:1: ReferenceError: window/);
  assert.match(stderr, /warning: application.js:\d+: .* canvas could not be loaded .* is skipped/);
  assert.match(stderr, /warning: the browser build of storage does not export sign/);
  const invoke = async (body) => (await sprag("invoke", "app", "--type", "Event", "--body", body)).stdout;
  const report = async () => JSON.parse(/report (.*)/.exec(await invoke("1"))[1]);
  const [first, second] = [await report(), await report()];
  for (const name of Object.keys(first.random)) assert.notEqual(first.random[name], second.random[name], name);
  assert.equal(first.started, second.started, "a later, independent statement runs once");
  assert.deepEqual(first.values, { jobs: 2, label: "first", hasTicked: true, version: 1, text: "a\n\n// b.js\nc" });
  for (const [name, pattern] of Object.entries(topLevelErrors)) assert.match(first.errors[name], pattern);
  assert.match(await invoke(""), /handler.js:4/);
  configure("");
  assert.match(await invoke("1"), /refused: Thumbnail could not be loaded .*"package:canvas"/);
  const hasFetch = readFileSync(join(directory, "handlers/app.wasm")).includes("redirect count exceeded");
  assert.equal(hasFetch, false, "a handler that does not use fetch must not contain it");
});

/** Runs workflows in the format of test_scope_cases.js as scenarios. `topLevel` must define them as `cases`. */
async function checkWorkflows(t, topLevel, cases) {
  const { directory, sprag, build } = await createProject(t);
  const settings = `[handler.app]\ngrant = ["state", "http:api.invalid"]\nconfig = {}\nlimits.time = "60s"`;
  writeFileSync(join(directory, "sprag.toml"), `[[endpoint]]\nname = "work"\n${settings}`);
  copyFileSync(new URL("test_scope_cases.js", import.meta.url), join(directory, "test_scope_cases.js"));
  const built = await build(
    `import { workflow } from "./sprag/workflow.js"; ${topLevel}`,
    `Flow: workflow({ receives: ["A", "B"] }, (w, message) => cases[message.sessionId].run(w)),
     Echo: (message) => void message.reply({ eventType: "Reply", json: message.json() }),`,
  );
  assert.equal(built.code, undefined, built.stderr);

  const quote = (value) => JSON.stringify(JSON.stringify(value));
  const lines = ["faults = []"];
  for (const [name, { events, result, kind, phase = "completed" }] of Object.entries(cases)) {
    const send = ([type, body]) => `send = { type = "${type}", session = "${name}", body = ${quote(body)} }`;
    for (const event of [["Flow", {}], ...events]) {
      lines.push("[[step]]", typeof event === "number" ? `advance = "${event}ms"` : send(event));
    }
    const expected = result === undefined ? "" : `, result = ${JSON.stringify(result)}`;
    const workflows = `expect.workflows = [{ session = "${name}", phase = "${phase}"${expected} }]`;
    lines.push(kind ? `expect.events = [{ error = "${kind}" }]` : workflows);
  }
  writeFileSync(join(directory, "cases.toml"), lines.join("\n"));
  const { code, stdout, stderr } = await sprag("test", "--no-build", "cases.toml");
  assert.equal(code, undefined, stdout + stderr);
}

/** Returns cases for `checkWorkflows`, and the code that defines them. */
function createMemoryCases() {
  async function random(w) {
    const draw = () => Array.from({ length: 8 }, () => [Math.random(), crypto.randomUUID()]);
    let isKept = false;
    draw();
    await w.step("draw", () => {
      isKept = true;
      return draw();
    });
    return isKept;
  }
  async function residue(w, { parseJson, stringifyJson }, config) {
    await w.step("read", () => void parseJson("9007199254740993"));
    const text = "x".repeat(1 << 20);
    for (let round = 0; round < 80; round++) await w.step("pass", () => config.get(text));
    return stringifyJson(9007199254740993n);
  }
  async function leftover(w) {
    const fail = () => void setImmediate(() => setImmediate(() => JSON.parse("{")));
    await w.step("timer", () => void setTimeout(fail, 2));
    return w.step("immediate", fail, { maxAttempts: 1 }).then(
      () => false,
      (error) => error.message.includes("SyntaxError"),
    );
  }
  async function run(w) {
    const original = (await w.receive("A")).json();
    let value = original;
    for (let round = 0; round < (Array.isArray(original) ? 1 : 8); round++) {
      value = await w.step("copy", (key, own) => JSON.parse(JSON.stringify(own)), { args: [value] });
    }
    return JSON.stringify(original) === JSON.stringify(await w.call("work", { type: "Echo", json: value }));
  }
  // With the euro sign, the engine needs two bytes for each of the other characters.
  const text = { events: [["A", `€${"x".repeat(1_040_000)}`]], result: true };
  const list = { events: [["A", Array(20_000).fill({ id: 1, name: "€".padEnd(30) })]], result: true };
  const cases = {
    text,
    list,
    leftover: { events: [], result: true },
    random: { events: [], result: false },
    residue: { events: [], result: '"9007199254740993"' },
  };
  const code = `${run}; ${random}; ${residue}; ${leftover};
    const cases = { text: { run }, list: { run }, random: { run: random }, leftover: { run: leftover } };
    cases.residue = { run: (w) => residue(w, sdk, config) };`;
  return { code, cases };
}

test("a workflow has native promises, holds values of nearly 1 MiB, and undoes its steps' changes to memory", (t) => {
  const { code, cases } = createMemoryCases();
  const topLevel = `${code}
    import * as state from "./sprag/state.js";
    import * as workflows from "./sprag/workflow.js";
    import { createCases } from "./test_scope_cases.js";
    Object.assign(cases, createCases({ ...sdk, ...workflows, state }));`;
  return checkWorkflows(t, topLevel, { ...cases, ...createScopeCases() });
});
