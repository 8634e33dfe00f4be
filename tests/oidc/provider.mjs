// An identity provider as people have one, and a host that takes its tokens.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, beforeEach, test } from "node:test";
import { setTimeout as pass } from "node:timers/promises";

import { RESOURCES, issuer, startProvider, stopProvider, token } from "./issuer.mjs";

const PATIENCE = 60_000;
const folder = mkdtempSync(join(tmpdir(), "sprag-oidc-"));
let host, address;

let guard;
function watch(step) {
  clearTimeout(guard);
  guard = setTimeout(() => {
    console.error(`FAIL ${step} hangs`);
    host?.kill("SIGKILL");
    process.exit(1);
  }, 2 * PATIENCE).unref();
}
beforeEach((t) => watch(`"${t.name}"`));

async function startHost() {
  writeFileSync(join(folder, "sprag.toml"), `
[host]
console = "127.0.0.1:0"
[embedded]
listen = "off"
administration = "off"
[oidc]
issuer = "${issuer}"
audience = ["sprag"]
role_claim = "scope"
reader = ["look"]
operator = ["act"]
app = [{ values = ["order"], entities = ["work"] }]
[[queue]]
name = "work"
[[queue]]
name = "other"
`);
  host = spawn(process.env.SPRAG_COMMAND, ["run"], { cwd: folder, stdio: ["ignore", "inherit", "inherit"] });
  const began = Date.now();
  for (;;) {
    try {
      address = JSON.parse(readFileSync(join(folder, ".sprag/host.json"), "utf8")).address;
      return;
    } catch (error) {
      if (host.exitCode !== null || Date.now() - began > PATIENCE) throw error;
      await pass(20);
    }
  }
}

before(async () => {
  watch("the set-up");
  await startProvider();
  await startHost();
  // The host gives up on a slow provider, and answers 503 until it fetches the keys again.
  const probe = await token("ann", "urn:sprag", "look");
  while ((await ask(probe, "me")).status === 503) await pass(100);
});

after(async () => {
  watch("the shutdown");
  if (host.kill("SIGTERM")) await once(host, "exit");
  stopProvider();
  rmSync(folder, { recursive: true, force: true });
});

async function ask(token, path, options = {}) {
  const answer = await fetch(`${address}/api/${path}`, { ...options, headers: { authorization: `Bearer ${token}` } });
  return { status: answer.status, json: await answer.json() };
}

for (const resource of ["urn:sprag", "urn:sprag:curve", "urn:sprag:pss"]) {
  test(`a token for ${resource} (${RESOURCES[resource].sign.alg}) is taken`, async () => {
    const its = await token("ann", resource, "look act");
    const { status, json } = await ask(its, "me");
    // A minute after the time that the token names: clocks differ by as much.
    const { exp } = JSON.parse(Buffer.from(its.split(".")[1], "base64url"));
    const expires_at = new Date((exp + 60) * 1000).toISOString();
    assert.deepEqual([status, json], [200, { name: "oidc:ann", role: "operator", endpoint: null, expires_at, link: null }]);
  });
}

test("a reader reads, and does not send", async () => {
  const reader = await token("bob", "urn:sprag", "look");
  assert.equal((await ask(reader, "events")).status, 200);
  const body = JSON.stringify({ entity: "work", messages: [{ type: "T" }] });
  const refused = await ask(reader, "send", { method: "POST", body });
  assert.deepEqual([refused.status, refused.json.code], [403, "SPR0219"]);
  assert.equal((await ask(await token("bob", "urn:sprag", "act"), "send", { method: "POST", body })).status, 200);
});

test("a service with the app role can only send to its entities", async () => {
  const app = await token("bob", "urn:sprag", "order");
  const send = async (entity) => (await ask(app, `send/${entity}`, { method: "POST", body: '{"type": "T"}' })).status;
  assert.deepEqual([await send("work"), await send("other"), (await ask(app, "events")).status], [200, 403, 403]);
});

test("a token for another service, or that was changed, is nobody's", async () => {
  const other = await ask(await token("ann", "urn:shop", "act"), "me");
  assert.deepEqual([other.status, other.json.code], [401, "SPR0210"]);
  assert.match(other.json.detail, /another audience/);
  const [head, , signature] = (await token("ann", "urn:sprag", "look")).split(".");
  const [, more] = (await token("ann", "urn:sprag", "look act")).split(".");
  assert.equal((await ask(`${head}.${more}.${signature}`, "me")).status, 401);
});

test("who has no role here is told so", async () => {
  const { status, json } = await ask(await token("ann", "urn:sprag", ""), "me");
  assert.equal(status, 403);
  assert.match(json.detail, /oidc:ann has no role here/);
});
