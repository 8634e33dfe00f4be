// Runs the built agent on a real host, against the fakes. The tests share that host, and run one after another.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { cp, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, beforeEach, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { Sprag } from "../../host/clients/typescript/index.js";
import { createFakes } from "./fakes.mjs";

const HERE = fileURLToPath(new URL(".", import.meta.url));
const BINARY = process.env.SPRAG_BINARY ?? "sprag";
const LOOKUPS = ["GET /shop/orders/o-17", "GET /shop/policy"];
const UNTIL_APPROVAL = ["model plan", ...LOOKUPS, "model propose"];
const WHOLE_REFUND = [...UNTIL_APPROVAL, "POST /shop/refunds", "model answer"];
const NEVER = new Promise(() => {});

const run = promisify(execFile);
const changes = new EventEmitter();
let requests = [];
let pause;
let directory;
let launcher;
let output = "";
let connection;
let sprag;

const fakes = createFakes({
  log(name) {
    requests.push(name);
    changes.emit("change");
  },
  pause: async (name, token) => pause?.(name, token),
});

async function until(condition) {
  while (!condition()) await once(changes, "change");
}

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${server.address().port}`;
}

const countStarts = () => output.match(/^serving /gm)?.length ?? 0;

/** The host uses this test's fakes instead of those of start.mjs. */
async function startHost() {
  directory = await mkdtemp(join(tmpdir(), "sprag-refund-"));
  const config = await readFile(join(HERE, "sprag.toml"), "utf8");
  assert.match(config, /model_url = "http:\/\/127.0.0.1:8092/, "sprag.toml must name the fake model");
  await writeFile(join(directory, "sprag.toml"), config.replaceAll("127.0.0.1:8092", await listen(fakes)));
  await cp(join(HERE, "handlers"), join(directory, "handlers"), { recursive: true });
  const placeholder = createServer();
  const address = await listen(placeholder);
  await once(placeholder.close(), "close");

  const env = { ...process.env, FAKES_PORT: "0" };
  launcher = spawn("node", [join(HERE, "start.mjs"), directory, "--no-build", "--console", address], { env });
  launcher.on("close", () => changes.emit("change"));
  for (const stream of [launcher.stdout, launcher.stderr]) {
    stream.on("data", (chunk) => {
      output += chunk;
      changes.emit("change");
    });
  }
  await until(() => countStarts() > 0 || launcher.exitCode !== null);
  assert.equal(launcher.exitCode, null, output);
  const { stdout } = await run(BINARY, "token create test --role app --entity refunds".split(" "), { cwd: directory });
  connection = { url: `http://${address}`, token: stdout.trim() };
  sprag = new Sprag(connection);
}

async function stopHost() {
  fakes.close().closeAllConnections();
  if (launcher?.kill()) await once(launcher, "close");
  await rm(directory, { recursive: true });
}

async function killHost() {
  const starts = countStarts();
  process.kill(Number([...output.matchAll(/kill -9 (\d+)/g)].at(-1)[1]), "SIGKILL");
  await until(() => countStarts() > starts);
}

function request(session, text = "My lamp arrived broken.", order = "o-17") {
  return sprag.startWorkflow("refunds", { type: "RefundRequested", session, id: session, body: { order, text } });
}

async function watchUntil(session, condition) {
  const signal = AbortSignal.timeout(120_000);
  for await (const status of sprag.watch("refunds", { type: "RefundStatus", session, signal })) {
    if (status && condition(status)) return status;
    assert.equal(status?.phase ?? "running", "running", JSON.stringify(status));
  }
}

const watchProposal = (session) => watchUntil(session, ({ proposals }) => proposals.length > 0);

async function decide(session, approved) {
  const { proposals } = await watchProposal(session);
  assert.deepEqual(proposals, [{ approval: 1, cents: 3500, reason: "damaged lamp" }]);
  assert.ok(!requests.includes("POST /shop/refunds"));
  await sprag.signalWorkflow("refunds", { type: "RefundDecided", session, body: { approval: 1, approved } });
}

function assertRequests(expected) {
  assert.deepEqual(requests.toSorted(), expected.toSorted());
}

describe("the refund agent", { timeout: 900_000 }, () => {
  before(startHost);
  after(stopHost);
  beforeEach(() => {
    requests = [];
    pause = undefined;
  });

  test("ask.mjs prints the conversation of the README", async () => {
    const env = { ...process.env, SPRAG_URL: connection.url, REFUNDS_TOKEN: connection.token };
    const asking = run("node", [join(HERE, "ask.mjs")], { env, timeout: 120_000 });
    asking.child.stdin.end("y\n");
    const [, expected] = /\$ node ask.mjs.*\n([^`]*)/.exec(await readFile(join(HERE, "README.md"), "utf8"));
    assert.equal((await asking).stdout, expected.replace("] y\n", "] "));
    assertRequests(WHOLE_REFUND);
  });

  test("a rejected refund is not paid", async () => {
    const start = await request("rejected");
    await decide("rejected", false);
    assert.deepEqual(await sprag.awaitWorkflow(start), { answer: "Your refund was not approved." });
    assertRequests([...UNTIL_APPROVAL, "model answer"]);
  });

  test("the model gets a tool's failure", async () => {
    const start = await request("unknown", "Refund it.", "o-0");
    assert.deepEqual(await sprag.awaitWorkflow(start), { answer: "I could not find your order." });
  });

  test("a cancellation during the approval calls the model no more", async () => {
    await request("cancelled");
    await watchProposal("cancelled");
    await sprag.cancelWorkflow("refunds", { session: "cancelled", reason: "withdrawn" });
    await watchUntil("cancelled", ({ phase }) => phase === "cancelled");
    assertRequests(UNTIL_APPROVAL);
  });

  test("a permanent 4xx is not retried", async () => {
    await request("overlong", "x".repeat(3000));
    const { error } = await watchUntil("overlong", ({ phase }) => phase === "failed");
    assert.equal(error.kind, "model-refused");
    assert.match(error.text, /400: the maximum context length/);
    assertRequests(["model 400"]);
  });

  test("a broken stream is retried", async () => {
    pause = (_, token) => token === 1 && NEVER;
    await request("broken");
    await watchUntil("broken", ({ text }) => text === "I");
    pause = undefined;
    fakes.closeAllConnections();
    await watchProposal("broken");
    assertRequests(["model plan", ...UNTIL_APPROVAL]);
  });

  test("4,000 tokens fit the default limits", async () => {
    const start = await request("long", "Answer in detail.");
    await decide("long", true);
    assert.deepEqual(await sprag.awaitWorkflow(start), { answer: `Your refund is on its way.${" bla".repeat(4000)}` });
    assertRequests(WHOLE_REFUND);
  });

  test("tools run in parallel", async () => {
    // Neither lookup gets its response until both have arrived.
    pause = (name) => LOOKUPS.includes(name) && until(() => LOOKUPS.every((lookup) => requests.includes(lookup)));
    await request("parallel");
    await watchProposal("parallel");
    assertRequests(UNTIL_APPROVAL);
  });

  test("a watcher sees a running call, and kills repeat only that call", async () => {
    pause = (name, token) => name === "model propose" && token === 1 && NEVER;
    const start = await request("killed");
    await watchUntil("killed", ({ text }) => text.endsWith("\nThe"));
    pause = undefined;
    await killHost();
    await watchProposal("killed");
    await killHost();
    await decide("killed", true);
    assert.deepEqual(await sprag.awaitWorkflow(start), { answer: "Your refund is on its way." });
    assertRequests([...WHOLE_REFUND, "model propose"]);
  });
});
