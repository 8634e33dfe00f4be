// `fetch` in the test host, and the other ways to the network, which a run must not have. `run` copies this into a new
// project. Every address is a loopback server of the test.

import assert from "node:assert/strict";
import { exec, execFileSync, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { Resolver, lookup } from "node:dns/promises";
import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import net from "node:net";
import { test } from "node:test";
import tls from "node:tls";
import { Worker } from "node:worker_threads";

import { orderedPosts, runCases } from "./test_fetch_cases.js";
import { listen, respond } from "./test_fetch_server.js";
import { handler, rethrowHttpError } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import { TestHost } from "./sprag/testing/index.js";

const deliver = (Event, options) => new TestHost(handler({ Event }), options).deliver("Event");

test("fetch gives the results of Node's own", async (t) => {
  const origins = { a: await listen(t), b: await listen(t) };
  const stub = (request) => respond({ ...request, body: Buffer.from(request.body) });
  let results;
  await deliver(async () => void (results = await runCases(origins)), { http: stub, limits: { httpRequests: 200 } });
  assert.deepEqual(results, await runCases(origins));
});

test("a request keeps its place before a SQL write", async () => {
  const write = () => sql.execute("db", "INSERT INTO orders VALUES (1)");
  for (const post of orderedPosts) {
    const run = (job) => deliver(() => Promise.all(job()).then(() => {}), { http: () => ({}), sql: () => 1 });
    assert.equal((await run(() => [post("https://api.test/"), write()])).result, "done", `${post}`);
    assert.equal((await run(() => [write(), post("https://api.test/")])).kind, "request-after-write", `${post}`);
  }
});

test("a failed request is transient, also inside a library's error", async () => {
  const run = async (wrap) => {
    const call = () => fetch("https://api.test/secret").catch((error) => Promise.reject(wrap(error)));
    const { result, text } = await deliver(call, { http: () => new Error() });
    return `${result} ${text}`;
  };
  const wrappers = [
    (error) => error,
    (detail) => Object.assign(new Error("SDK"), { detail }),
    (error) => new AggregateError([new Error("SDK", { cause: error.cause })]),
    (error) => new Error(`SDK: ${error.message}`),
  ];
  for (const wrap of wrappers) assert.equal(await run(wrap), "transient api.test: connection-terminated");
  assert.equal(await run(() => new RangeError("unrelated")), "failed RangeError: unrelated");
});

test("a failure names its root cause, if that has a text", async () => {
  const run = async (message) => {
    const cause = Object.assign(new Error(), { message });
    return (await deliver(() => Promise.reject(new Error("outer", { cause })))).text;
  };
  assert.equal(await run("inner"), "Error: outer\ncaused by: inner");
  for (const message of [undefined, { code: 7 }]) assert.equal(await run(message), "Error: outer");
});

test("rethrowHttpError finds the status and delay in the errors of common SDKs", async () => {
  const run = (fields) => deliver(() => rethrowHttpError(Object.assign(new Error("down"), fields)));
  const headers = { "retry-after": "7" };
  for (const fields of [
    { statusCode: 429, headers },
    { response: new Response(null, { status: 503, headers }) },
    { $metadata: { httpStatusCode: 500 }, $response: { headers } },
  ]) {
    const { result, retryAfter } = await run(fields);
    assert.deepEqual([result, retryAfter], ["transient", 7000]);
  }
  assert.equal((await run({ statusCode: 402 })).text, "Error: down");
});

test("a run cannot reach the network, but the test and its stubs can", async (t) => {
  const origin = await listen(t);
  const port = Number(new URL(origin).port);
  const socket = net.connect(port, "127.0.0.1");
  const http2Server = http2.createServer().listen(0, "127.0.0.1");
  await Promise.all([once(socket, "connect"), once(http2Server, "listening")]);
  const session = http2.connect(`http://127.0.0.1:${http2Server.address().port}`);
  const datagrams = createSocket("udp4").bind(0, "127.0.0.1");
  await Promise.all([once(session, "connect"), once(datagrams, "listening")]);
  t.after(() => [socket.destroy(), session.close(), http2Server.close(), datagrams.close()]);
  const resolver = new Resolver();
  resolver.setServers([`127.0.0.1:${datagrams.address().port}`]);
  // This leaves a connection in the agent's pool.
  await (await once(http.get(origin), "response"))[0].toArray();

  for (const attempt of [
    () => net.connect(port, "127.0.0.1"),
    () => tls.connect(port, "127.0.0.1"),
    () => socket.write("a"),
    () => http.get(origin),
    () => http2.connect(origin),
    () => session.request(),
    () => lookup("localhost"),
    () => resolver.resolve4("localhost"),
    () => datagrams.send("a", datagrams.address().port, "127.0.0.1"),
    () => spawn("true"),
    () => exec("true"),
    () => execFileSync("true"),
    () => new Worker("", { eval: true }),
  ]) {
    const swallowing = async () => void (await Promise.allSettled([Promise.resolve().then(attempt)]));
    const { kind, text } = await deliver(swallowing);
    assert.equal(kind, "refused", String(attempt));
    assert.match(text, /which handlers do not have/);
  }
  const ignoreRefusals = [`socket:127.0.0.1:${port}`];
  const ignored = await deliver(() => assert.throws(() => net.connect(port, "127.0.0.1")), { ignoreRefusals });
  assert.equal(ignored.result, "done");
  const stub = () => ({ body: execFileSync("echo", ["stub"]) });
  const call = async () => assert.equal(await (await fetch(origin)).text(), "stub\n");
  assert.equal((await deliver(call, { http: stub })).result, "done");
});
