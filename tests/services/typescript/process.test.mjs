// A worker in an application's process: signals, a blocked event loop, preloaded modules, proxies and bundlers.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { pipeline } from "node:stream";
import { describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { startFakeHost } from "./fake-host.mjs";

const HERE = fileURLToPath(new URL(".", import.meta.url));
const LIBRARY = fileURLToPath(new URL(".", import.meta.resolve("@sprag/client")));

/** A job prints `started`. If its payload asks for it, it then never ends, or waits or blocks until stdin ends. */
const application = (setup = "", options = {}) => `
  import { once } from "node:events";
  import { readFileSync } from "node:fs";
  import { createServer } from "node:http";
  import { createService } from "@sprag/client/service";
  async function Test(message) {
    console.log("started");
    if (message.json() === "block") readFileSync(0);
    if (message.json() === "hang") await new Promise(() => {});
    if (message.json() === "wait") await once(process.stdin.resume(), "end");
  }
  const service = createService({ handlers: { Test } });
  ${setup}
  service.run({ handler: "billing", ...${JSON.stringify(options)} }).then(() => console.log("stopped"));
`;
const inline = (...parts) => ["--input-type=module", "--eval", application(...parts)];
const WEB_SERVER = 'const server = createServer().listen(0, "127.0.0.1");';

function start(context, host, parameters, { env, cwd = HERE } = {}) {
  const child = spawn(process.execPath, parameters, {
    cwd,
    env: { SPRAG_URL: host.url, ...env },
    stdio: ["pipe", "pipe", "inherit"],
  });
  context.after(() => child.kill("SIGKILL"));
  const lines = [];
  const output = createInterface(child.stdout).on("line", (line) => lines.push(line));
  const ended = once(child, "close").then(([status, signal]) => ({ end: signal ?? status, lines }));
  const early = ended.then((result) => assert.fail(`the application has ended: ${JSON.stringify(result)}`));
  return { child, output, ended, connected: Promise.race([host.connected, early]) };
}

function createDirectory(context) {
  const directory = mkdtempSync(join(tmpdir(), "sprag-worker-"));
  context.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

describe("a signal lets the running job finish", { concurrency: true }, () => {
  const ownListener = `${WEB_SERVER} process.once("SIGTERM", async () => {
    await service.stop();
    // Outlasts the library's timer, which would raise the signal again.
    setTimeout(() => server.close(), 1500);
  });`;
  const signalExit = `${WEB_SERVER} import { onExit } from "signal-exit"; onExit(() => {});`;
  const secondWorker = `${WEB_SERVER}
    createService({ handlers: { Test } }).run({ handler: "b", url: process.env.OTHER });`;

  for (const [name, setup, signal, end] of [
    ["and a plain worker exits normally", "", "SIGTERM", 0],
    ["and then ends a web server", WEB_SERVER, "SIGTERM", "SIGTERM"],
    ["and then ends a web server after Ctrl-C", WEB_SERVER, "SIGINT", "SIGINT"],
    ["and then ends a web server that loads signal-exit", signalExit, "SIGTERM", "SIGTERM"],
    ["and then ends a web server with two workers", secondWorker, "SIGTERM", "SIGTERM"],
    ["and leaves the end to the application's own listener", ownListener, "SIGTERM", 0],
  ]) {
    test(name, async (context) => {
      const [host, other] = [await startFakeHost(context), await startFakeHost(context)];
      const { child, output, ended, connected } = start(context, host, inline(setup), { env: { OTHER: other.url } });
      await connected;
      const result = host.run({ data: '"wait"' });
      await once(output, "line");
      child.kill(signal);
      await once(host, "stopping");
      child.stdin.end();
      assert.deepEqual((await result).result, { result: "done" });
      assert.deepEqual(await ended, { end, lines: ["started", "stopped"] });
    });
  }

  test("but one that never ends does not keep the process alive", async (context) => {
    const host = await startFakeHost(context);
    const { child, output, ended, connected } = start(
      context,
      host,
      inline('process.on("SIGTERM", () => {});', { stopTimeout: 0 }),
    );
    await connected;
    void host.run({ data: '"hang"' });
    await once(output, "line");
    child.kill();
    assert.deepEqual(await ended, { end: 0, lines: ["started", "stopped"] });
  });
});

test("a job that cannot start before its time limit goes back to the host", async (context) => {
  const host = await startFakeHost(context);
  const { child, output, ended, connected } = start(context, host, inline("", { concurrency: 2 }));
  await connected;
  const blocking = host.run({ data: '"block"' });
  await once(output, "line");
  const { result, cause } = await host.run({ time_ms: 1 });
  assert.deepEqual([result.result, cause], ["wait", undefined]);
  child.stdin.end();
  assert.deepEqual((await blocking).result, { result: "done" });
  child.kill();
  assert.deepEqual((await ended).lines, ["started", "stopped"]);
});

test("the thread does not run the application's preloaded modules", async (context) => {
  const preload = join(createDirectory(context), "preload.cjs");
  writeFileSync(preload, 'if (!require("node:worker_threads").isMainThread) throw new Error("preloaded twice");');
  const host = await startFakeHost(context);
  const env = { NODE_OPTIONS: `--require ${JSON.stringify(preload)}` };
  await start(context, host, ["--require", preload, ...inline()], { env }).connected;
  assert.deepEqual((await host.run()).result, { result: "done" });
  assert.equal(host.request.headers.authorization, undefined);
});

test("a worker reaches an https host through HTTPS_PROXY", async (context) => {
  const directory = createDirectory(context);
  const [key, cert] = [join(directory, "key.pem"), join(directory, "cert.pem")];
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=sprag.test".split(" ");
  execFileSync("openssl", [...request, "-keyout", key, "-out", cert], { stdio: "pipe" });
  const server = createTlsServer({ key: readFileSync(key), cert: readFileSync(cert) });
  const host = await startFakeHost(context, { server });

  const targets = [];
  const proxy = createServer().on("connect", ({ url }, socket) => {
    targets.push(url);
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    // The tunnel ends when the test kills the application.
    pipeline(socket, connect(server.address().port, "127.0.0.1"), socket, () => socket.destroy());
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  context.after(() => proxy.close());

  const HTTPS_PROXY = `http://127.0.0.1:${proxy.address().port}`;
  const env = { SPRAG_URL: "https://sprag.test/shop/", HTTPS_PROXY, NODE_EXTRA_CA_CERTS: cert };
  await start(context, host, inline(), { env }).connected;
  assert.deepEqual((await host.run()).result, { result: "done" });
  assert.deepEqual([targets, host.request.url], [["sprag.test:443"], "/shop/api/services/billing"]);
});

test("the released package works without dependencies, and in a bundle", async (context) => {
  const [project, elsewhere] = [createDirectory(context), createDirectory(context)];
  const copy = join(project, "node_modules/@sprag/client");
  cpSync(LIBRARY, copy, { recursive: true, filter: (path) => path !== join(LIBRARY, "node_modules") });
  symlinkSync(join(HERE, "node_modules"), join(copy, "node_modules"));
  execFileSync(process.execPath, [join(LIBRARY, "embed-thread.mjs"), copy]);
  rmSync(join(copy, "node_modules"));
  assert.match(readFileSync(join(copy, "THIRD-PARTY-NOTICES"), "utf8"), /contains ws .*Permission is hereby granted/s);

  const entry = join(project, "app.mjs");
  writeFileSync(entry, application());
  const programs = { esm: join(elsewhere, "app.mjs"), cjs: join(elsewhere, "app.cjs") };
  for (const [format, outfile] of Object.entries(programs)) {
    const options = { bundle: true, minify: true, keepNames: true, platform: "node" };
    await build({ entryPoints: [entry], format, outfile, ...options });
  }
  for (const program of [entry, ...Object.values(programs)]) {
    const host = await startFakeHost(context);
    const { child, ended, connected } = start(context, host, [program], { cwd: elsewhere });
    await connected;
    assert.deepEqual((await host.run()).result, { result: "done" });
    child.kill();
    assert.deepEqual(await ended, { end: 0, lines: ["started", "stopped"] });
  }
});
