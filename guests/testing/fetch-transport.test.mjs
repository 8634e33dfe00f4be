// Counts the host calls of a component's `fetch`. The host and the engine are fakes.

import assert from "node:assert/strict";
import { test } from "node:test";

const PART_BYTES = 72;
const memory = new ArrayBuffer(1 << 20);
const words = new Int32Array(memory);
let used = 8;
const allocate = (size) => (used += (size + 7) & ~7) - ((size + 7) & ~7);

const calls = [];
const freed = new Set();
const hooks = {};

/** Returns the address of a `fetch-part` for each id, which has a whole response without content. */
function createParts(ids) {
  const address = allocate(ids.length * PART_BYTES);
  ids.forEach((id, index) => words.set([id, 1, 200, 0, 0, 0, 0, 1], (address + index * PART_BYTES) >> 2));
  return address;
}

const http = {
  fetch(id, ...values) {
    const isStart = values.at(-1) === 0;
    calls.push(isStart ? "start" : "startAndWait");
    return isStart ? allocate(PART_BYTES) : createParts([id]);
  },
  waitForFetch(ids, count) {
    calls.push("wait");
    const list = allocate(8);
    words.set([createParts([...new Int32Array(memory, ids, count)]), count], list >> 2);
    return list;
  },
};
globalThis[Symbol.for("sprag.runtime")] = {};
globalThis[Symbol.for("sprag.host")] = {
  rawImports: { http },
  hooks,
  allocate,
  free: (address) => freed.add(address),
  engine: { memory, hasJobs: () => false, hasTimers: () => false, isCalled: () => true },
};
const { TextSlot, finishCall } = await import("../../host/build/tools/javascript/abi.mjs");
const { Exchange, NO_BODY } = await import("../../host/build/tools/javascript/fetch/transport.mjs");

const send = (signal) => new Exchange("https://api.invalid/", signal, (it) => it).send("GET", "", 0, NO_BODY, "", 0);

function execute() {
  hooks.beforeImport?.();
  calls.push("execute");
}

test("an awaited request is one host call", async () => {
  assert.equal((await send()).status, 200);
  assert.deepEqual(calls.splice(0), ["startAndWait"]);
});

test("concurrent requests all start before the first wait", async () => {
  await Promise.all([send(), send()]);
  assert.deepEqual(calls.splice(0), ["start", "start", "wait"]);
});

test("a request starts before the handler's next host call, and leaves that call's arguments alone", async () => {
  const response = send();
  const slot = new TextSlot(8);
  slot.write("longer than its slot");
  execute();
  assert.equal(freed.has(slot.address), false);
  finishCall(0);
  assert.equal(freed.has(slot.address), true);
  await response;
  assert.deepEqual(calls.splice(0), ["start", "execute", "wait"]);
});

test("a request that is aborted before it starts never reaches the host", async () => {
  const controller = new AbortController();
  const response = send(controller.signal);
  controller.abort();
  await assert.rejects(response, { name: "AbortError" });
  execute();
  assert.deepEqual(calls.splice(0), ["execute"]);
});

test("an aborted request does not start when an earlier listener calls the host", async () => {
  const controller = new AbortController();
  controller.signal.addEventListener("abort", execute);
  const response = send(controller.signal);
  controller.abort();
  await assert.rejects(response, { name: "AbortError" });
  assert.deepEqual(calls.splice(0), ["execute"]);
});
