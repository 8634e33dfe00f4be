// A real host in a temporary directory.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const PATIENCE = 60_000;

export const now = () => Math.floor(Date.now() / 1000);
export const sha256 = (text) => createHash("sha256").update(text).digest("hex");

export class Host {
  log = "";
  #directory = mkdtempSync(join(tmpdir(), "sprag-ingress-"));
  #process;
  #token;

  static async start(config, secrets) {
    const host = new Host();
    await host.#run(config, secrets);
    return host;
  }

  async #run(config, secrets) {
    writeFileSync(join(this.#directory, "sprag.toml"), `host.console = "127.0.0.1:0"\n${config}`);
    mkdirSync(join(this.#directory, "handlers"));
    const env = { ...process.env, ...secrets, SPRAG_LOG: "debug" };
    this.#process = spawn(process.env.SPRAG_COMMAND, ["run"], { cwd: this.#directory, env });
    for (const stream of [this.#process.stdout, this.#process.stderr]) stream.on("data", (text) => (this.log += text));
    const hostFile = join(this.#directory, ".sprag/host.json");
    const deadline = Date.now() + PATIENCE;
    while (!existsSync(hostFile)) {
      assert.ok(this.#process.exitCode === null && Date.now() < deadline, `the host did not start\n${this.log}`);
      await sleep(20);
    }
    ({ address: this.address, token: this.#token } = JSON.parse(readFileSync(hostFile, "utf8")));
  }

  /** Returns once `log` is complete. */
  async stop() {
    if (this.#process.kill("SIGKILL")) await once(this.#process, "close");
    rmSync(this.#directory, { recursive: true, force: true });
  }

  sprag(...args) {
    return execFileSync(process.env.SPRAG_COMMAND, args, { cwd: this.#directory, encoding: "utf8" });
  }

  /** `path` is an ingress's name and an optional query. */
  request(path, options) {
    const signal = AbortSignal.timeout(PATIENCE);
    return fetch(`${this.address}/ingress/${path}`, { method: "POST", signal, ...options });
  }

  async peek(entity) {
    const response = await fetch(`${this.address}/api/peek?entity=${entity}&limit=500`, {
      headers: { authorization: `Bearer ${this.#token}` },
      signal: AbortSignal.timeout(PATIENCE),
    });
    const { items, next } = await response.json();
    assert.ok(items && !next, `${entity} does not fit one page`);
    return items;
  }
}

/** Splits the manual's page into the part on presets, which also declares the queue, and that on other providers. */
function readPage() {
  const page = readFileSync(join(process.env.SPRAG_MANUAL, "connect/incoming-webhooks.md"), "utf8");
  const [presets, otherProviders] = page.split("\n## Webhooks of other providers\n");
  assert.ok(otherProviders, "the page's headings have changed; update this test");
  return { presets, otherProviders };
}

function codeBlocks(text, language) {
  return Array.from(text.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms")), ([, code]) => code);
}

/** A host with the TOML blocks of the manual's page. Its endpoint is paused, so messages stay in the queue. */
export class Manual {
  secrets = {};
  #seen = 0;
  #covered = new Set();

  /** `part` names the examples to test: "presets" or "otherProviders". */
  async start(part) {
    const page = readPage();
    this.text = page[part];
    const texts = new Set([page.presets, this.text]);
    const config = [...texts].flatMap((text) => codeBlocks(text, "toml")).join("\n");
    for (const [, name] of config.matchAll(/"env:(\w+)"/g)) {
      this.secrets[name] = `whsec_${randomBytes(24).toString("hex")}`;
    }
    this.host = await Host.start(config, this.secrets);
    this.host.sprag("endpoints", "pause", "events", "--reason", "test");
  }

  /** Sends a request, and returns the response with the messages that it has stored. */
  async send(path, options) {
    const response = await this.host.request(path, options);
    const text = await response.text();
    return { status: response.status, headers: response.headers, text, messages: await this.#newMessages() };
  }

  /** Requires that an accepted request stores exactly these messages, each as [id, type, session]. */
  async expect(path, options, expected, status = 200) {
    const result = await this.send(path, options);
    assert.equal(result.status, status, result.text);
    const actual = result.messages.map((message) => [message.message_id, message.headers.EventTypeId, message.session]);
    assert.deepEqual(actual, expected);
    return result;
  }

  /** Runs the part's shell example against this host, and compares its output with the page's. */
  async runShellExample() {
    const script = codeBlocks(this.text, "sh")[0]
      .replace(/^(export|sprag dev) .*$/gm, "")
      .replace("http://127.0.0.1:8080", this.host.address);
    const env = { PATH: process.env.PATH, ...this.secrets };
    const output = execFileSync("sh", ["-ec", script], { env, encoding: "utf8", stdio: "pipe" });
    assert.equal(output, codeBlocks(this.text, "json")[0].trim());
    return this.#newMessages();
  }

  async forget(session) {
    this.host.sprag("forget", "--session", session, "--all-endpoints", "--reason", "test", "--yes");
    this.#seen = (await this.host.peek("events")).length;
  }

  async #newMessages() {
    const messages = (await this.host.peek("events")).slice(this.#seen);
    this.#seen += messages.length;
    for (const message of messages) this.#covered.add(message.headers.SpragIngress);
    for (const secret of Object.values(this.secrets)) assert.ok(!JSON.stringify(messages).includes(secret));
    return messages;
  }

  /** Stops the host. Every example must have stored an event, without a warning, a fallback or a logged secret. */
  async finish() {
    await this.host.stop();
    const config = codeBlocks(this.text, "toml").join("\n");
    const names = Array.from(config.matchAll(/^\[\[ingress\]\]\nname = "(.*)"/gm), ([, name]) => name);
    assert.deepEqual([...this.#covered].sort(), names.sort());
    assert.doesNotMatch(this.host.log, /with a fallback|ingress \\?"/);
    for (const secret of Object.values(this.secrets)) assert.ok(!this.host.log.includes(secret), this.host.log);
  }
}
