// A real host in a folder of its own, as an operator starts it, and a real browser in front of it.

import { spawn, spawnSync } from "node:child_process";
import { closeSync, copyFileSync, existsSync, mkdirSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test as nodeTest } from "node:test";
import { setTimeout as pass } from "node:timers/promises";

import { chromium } from "playwright-core";

const { SPRAG_COMMAND: command, SPRAG_REPOSITORY: repository, SPRAG_CHROMIUM: executablePath, SPRAG_TOOLS: tools } = process.env;

// How long anything may take on a machine that does much else beside.
export const PATIENCE = 60_000;

// Longer than PATIENCE, so that a wait can first report its condition.
export const HANG_GUARD = { timeout: process.env.SPRAG_SOAK ? Infinity : 2 * PATIENCE };

// The tests share a host and a browser. After one has hung, each of the others could take as long, so they are skipped.
let hung;
export const test = (name, run) => nodeTest(name, HANG_GUARD, async (t) => {
  if (hung) return t.skip(`"${hung}" hung`);
  const began = Date.now();
  let passed = false;
  t.after(() => { if (!passed && Date.now() - began >= PATIENCE) hung = name; });
  await run(t);
  passed = true;
});

// Looks again and again until there is an answer that counts.
export async function until(what, look, patience = PATIENCE) {
  const began = Date.now();
  let last;
  for (;;) {
    try {
      last = await look();
      if (last) return last;
    } catch (error) {
      last = error.message;
    }
    if (Date.now() - began > patience) throw new Error(`waited ${patience} ms in vain: ${what}; the last answer: ${JSON.stringify(last)}`);
    await pass(20);
  }
}

export class Host {
  // `handlers`: which file under which name.
  constructor(toml, handlers) {
    Object.assign(this, { toml, handlers });
    this.folder = mkdtempSync(join(tmpdir(), "sprag-browser-"));
    mkdirSync(join(this.folder, "handlers"));
    for (const [name, file] of Object.entries(handlers)) this.handler(name, file);
    writeFileSync(join(this.folder, "sprag.toml"), toml);
  }

  handler(name, file) {
    const from = join(repository, file);
    if (!existsSync(from)) throw new Error(`${from} is missing: ./x setup builds it`);
    copyFileSync(from, join(this.folder, `handlers/${name}.wasm`));
  }

  get environment() {
    const own = { SPRAG_CACHE: join(tools, "compiled"), ...process.env, USER: "operator" };
    for (const name of ["SPRAG_HOST", "SPRAG_TOKEN", "SPRAG_LOG"]) delete own[name];
    return own;
  }

  // Until it is there; `ready` also until it can do its work.
  async start({ verb = ["run"], ready = true } = {}) {
    this.log = join(this.folder, "host.log");
    const log = openSync(this.log, "a");
    this.process = spawn(command, verb, { cwd: this.folder, env: this.environment, stdio: ["ignore", log, log] });
    closeSync(log);
    const ended = new Promise((resolve) => { this.process.once("exit", resolve); });
    this.ended = ended;
    await until("the host is ready", async () => {
      if (this.process.exitCode !== null) throw new Error(`the host ended: ${readFileSync(this.log, "utf8")}`);
      const file = JSON.parse(readFileSync(join(this.folder, ".sprag/host.json"), "utf8"));
      if (file.pid !== this.process.pid) return false;
      this.address = file.address;
      this.token = file.token;
      const answer = await fetch(`${this.address}/readyz`, { signal: AbortSignal.timeout(PATIENCE) });
      if (ready && !answer.ok) throw new Error(`${await answer.text()}\n${readFileSync(this.log, "utf8")}`);
      return true;
    });
    return this;
  }

  async stop({ keepFolder = false } = {}) {
    if (!this.process) return null;
    this.process.kill("SIGTERM");
    const guard = setTimeout(() => this.process.kill("SIGKILL"), PATIENCE);
    const code = await this.ended;
    clearTimeout(guard);
    if (!keepFolder) rmSync(this.folder, { recursive: true, force: true });
    return code;
  }

  // Returns the secret of a new named token.
  createToken(name, role, ...options) {
    const created = this.sprag("token", "create", name, "--role", role, ...options);
    if (created.code !== 0) throw new Error(created.stderr);
    return created.stdout.trim();
  }

  sprag(...args) {
    const ended = spawnSync(command, args, { cwd: this.folder, env: this.environment, encoding: "utf8", maxBuffer: 64 << 20, timeout: PATIENCE });
    if (ended.error) throw ended.error;
    return { code: ended.status, stdout: ended.stdout, stderr: ended.stderr };
  }

  async ask(path, options = {}) {
    const answer = await fetch(`${this.address}/api/${path}`, { ...options, signal: AbortSignal.timeout(PATIENCE), headers: { authorization: `Bearer ${this.token}`, ...options.headers } });
    return { status: answer.status, json: await answer.json() };
  }

  async get(path) {
    const { status, json } = await this.ask(path);
    if (status !== 200) throw new Error(`GET ${path}: ${status} ${JSON.stringify(json)}`);
    return json;
  }

  async post(path, body) {
    return this.ask(path, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } });
  }

  async send(entity, ...messages) {
    const { status, json } = await this.post("send", { entity, messages });
    if (status !== 200) throw new Error(`send: ${status} ${JSON.stringify(json)}`);
  }

  // An action can take effect before its audit entry is written.
  audited(target) {
    return until(`the audit has ${target}`, async () => (await this.get("audit")).items.find((it) => it.target === target));
  }

  outcome(id, outcome, endpoint = "work") {
    return until(`${id} is ${outcome}`, async () => {
      const event = await this.get(`events/${encodeURIComponent(id)}?endpoint=${endpoint}`);
      return event.outcome === outcome && event;
    });
  }
}

export const browse = () => chromium.launch({
  executablePath,
  args: ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
});

// For the tab of a test that waits for an automatic refresh.
export const QUICK_REFRESH = { refresh: 250 };

// A tab of its own, with nothing remembered. What goes wrong in it is in `page.wrong`: errors of scripts, and what the policy forbade.
// `refresh` is the interval of the page's automatic refresh, in milliseconds.
export async function tab(browser, host, options = {}) {
  const { token = host.token, refresh = 5_000, ...rest } = options;
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...rest });
  context.setDefaultTimeout(PATIENCE);
  if (token) await context.addInitScript((token) => { if (!sessionStorage.getItem("left")) sessionStorage.setItem("sprag-token", token); }, token);
  // Toasts stay, so that a slow test cannot miss one. The console refreshes every 5 s, or less often after a slow response.
  await context.addInitScript((refresh) => {
    const schedule = setTimeout;
    window.setTimeout = (callback, delay) => (String(callback).includes("toast.remove") ? 0 : schedule(callback, delay >= 5_000 ? refresh : delay));
  }, refresh);
  const page = await context.newPage();
  page.wrong = [];
  page.on("pageerror", (error) => page.wrong.push(error.message));
  page.on("console", (message) => {
    if (/Content Security Policy|Refused to/.test(message.text())) page.wrong.push(message.text());
  });
  return page;
}

// Waits until the page of the current URL has its data. The URL changes before the console replaces the previous page,
// so waiting for a heading or a row is not enough.
export async function loaded(page, url) {
  if (url) await page.waitForURL(url);
  await page.waitForFunction(() => document.querySelector("main:not([aria-busy])")?.dataset.route === location.hash);
}

export const go = async (page, host, path) => {
  await page.goto(`${host.address}/#/${path}`);
  await loaded(page);
};
