// Counts the host calls of a component's `fetch`. The host and the engine are fakes.

import assert from "node:assert/strict";
import { test } from "node:test";

const calls = [];
const started = new Set();
const hooks = {};

const part = (id) => ({ id, head: { status: 200, headers: "" }, body: Uint8Array.of(1), isLast: true });
const fake =
  (name, respond = () => {}) =>
  (...values) => {
    hooks.beforeImport?.();
    calls.push(name);
    return respond(...values);
  };
const http = {
  start: fake("start", (id) => void started.add(id)),
  startAndWait: fake("startAndWait", part),
  wait: fake("wait", (ids) => [...ids].filter((id) => started.delete(id)).map(part)),
  cancel: fake("cancel"),
};
globalThis[Symbol.for("sprag.runtime")] = {};
globalThis[Symbol.for("sprag.host")] = {
  imports: { "sprag:handler/http": http },
  hooks,
  engine: { hasJobs: () => false, hasTimers: () => false, isCalled: () => true },
};
const { HostExchange } = await import("../../host/build/tools/javascript/fetch/transport.mjs");

const open = () => new HostExchange({ method: "GET", url: new URL("https://api.invalid/"), headers: [] });

test("an awaited request is one host call", async () => {
  const exchange = open();
  assert.deepEqual((await exchange.send()).body, Uint8Array.of(1));
  exchange.close();
  assert.deepEqual(calls.splice(0), ["startAndWait"]);
});

test("concurrent requests all start before the first wait", async () => {
  await Promise.all([open().send(), open().send()]);
  assert.deepEqual(calls.splice(0), ["start", "start", "wait"]);
});

test("a request starts before the handler's next host call", async () => {
  const head = open().send();
  fake("execute")();
  await head;
  assert.deepEqual(calls.splice(0), ["start", "execute", "wait"]);
});

test("a request that is aborted before it starts never reaches the host", async () => {
  const exchange = open();
  const head = exchange.send();
  exchange.close();
  await assert.rejects(head, { payload: { tag: "connection-terminated" } });
  fake("execute")();
  assert.deepEqual(calls.splice(0), ["execute"]);
});
