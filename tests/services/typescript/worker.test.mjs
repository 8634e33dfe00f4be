// A worker in the test's own process.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { createService } from "@sprag/client/service";
import { startFakeHost, startWorker } from "./fake-host.mjs";

const ECHO = { Test: (message) => message.reply({ type: "Echoed", body: message.text() }) };

test("bad options are refused by name, without showing a secret", async (context) => {
  assert.throws(() => createService({ handlers: ECHO, secret: "hunter2" }), /unknown member secret/);
  assert.throws(() => createService({ handlers: ECHO, databases: [{}] }), /list of adapters/);
  const valid = { handler: "billing", url: (await startFakeHost(context)).url };
  await assert.rejects(createService({ handlers: {} }).run(valid), /no function/);
  for (const [options, pattern] of [
    [{ handler: undefined }, /handler must be/],
    [{ concurrency: 0 }, /concurrency must be/],
    [{ concurrency: "10" }, /concurrency must be/],
    [{ url: valid.url.replace("//", "//ada:hunter2@") }, /SPRAG_URL/],
    [{ token: "hunter2\nhunter2" }, /SPRAG_TOKEN/],
    [{ stopSignals: ["SIGKILL"] }, /stopSignals must be/],
    [{ stopTimeout: 2 ** 31 }, /stopTimeout must be/],
    [{ workers: 2 }, /unknown member workers/],
  ]) {
    const isClear = (error) => pattern.test(error.message) && !error.stack.includes("hunter2");
    await assert.rejects(createService({ handlers: ECHO }).run({ ...valid, ...options }), isClear);
  }
});

test("a payload keeps its text at any depth and with any escapes", async (context) => {
  const { host } = await startWorker(context, ECHO);
  for (const data of ["[".repeat(100_000) + "]".repeat(100_000), String.raw`{"data":"\\","\"}":",:]"}`, '""', "null"]) {
    assert.equal((await host.run({ data })).result.reply.text, data);
  }
});

test("an unreadable event gets a result that names the problem", async (context) => {
  const { host } = await startWorker(context, ECHO);
  const { result, cause } = await host.run({ spragkey: "short" });
  assert.deepEqual([result.result, cause], ["failed", "refused"]);
  assert.match(result.text, /spragkey/);
});

test("a host with another protocol is named in the log and in the health", async (context) => {
  const { service, logs } = await startWorker(context, ECHO, { welcome: { protocol: 2 } });
  assert.match((await once(logs, "line"))[0], /protocol 2/);
  assert.match(service.health().reason, /protocol 2/);
});

test("a service runs once at a time, stops on its signal, and can run again", async (context) => {
  const controller = new AbortController();
  const listeners = process.listenerCount("SIGTERM");
  const { host, service, running, logs } = await startWorker(context, ECHO, { signal: controller.signal });
  const options = { handler: "billing", url: host.url, log() {} };
  await once(logs, "line");
  assert.deepEqual(service.health(), { healthy: true, stalled: false });
  await assert.rejects(service.run(options), /running already/);
  controller.abort();
  await running;
  assert.deepEqual([service.health().healthy, process.listenerCount("SIGTERM")], [false, listeners]);

  const [first] = await host.connected;
  const again = service.run(options);
  assert.notEqual((await once(host, "hello"))[0].worker, first.worker);
  await Promise.all([service.stop(), again]);
});

test("a job that ignores its time limit is reported as stalled", async (context) => {
  const events = new EventEmitter();
  async function Test({ signal }) {
    await once(signal, "abort");
    await Promise.all([once(events, "released"), events.emit("cancelled", signal.reason)]);
  }
  const { host, service } = await startWorker(context, { Test }, { unhealthyAfter: 0 });
  const result = host.run({ id: "p-17", time_ms: 500 });
  assert.equal((await once(events, "cancelled"))[0].name, "TimeoutError");
  assert.deepEqual(service.health(), {
    healthy: false,
    stalled: true,
    reason: 'the job of message "p-17" ignores its time limit',
  });
  events.emit("released");
  assert.deepEqual((await result).result, { result: "done" });
});

test("a job is a span of the message's trace, or of a new trace", async (context) => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const tracer = trace.getTracer("application");
  async function Test(message) {
    await null;
    tracer.startSpan("query").end();
    if (message.json().fails) throw new Error("declined");
  }
  const { host } = await tracer.startActiveSpan("startup", () => startWorker(context, { Test }));
  const [traceId, parentId] = ["4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"];
  await host.run({ traceparent: `00-${traceId}-${parentId}-01`, tracestate: "shop=1" });
  await host.run({ data: '{"fails":true}' });

  const [query, job, , untraced] = exporter.getFinishedSpans();
  assert.deepEqual([job.name, job.kind, job.status.code], ["process billing", SpanKind.CONSUMER, SpanStatusCode.UNSET]);
  assert.deepEqual([job.spanContext().traceId, job.parentSpanContext.spanId], [traceId, parentId]);
  assert.equal(job.spanContext().traceState.get("shop"), "1");
  assert.equal(query.parentSpanContext.spanId, job.spanContext().spanId);
  assert.deepEqual([untraced.parentSpanContext, untraced.status.code], [undefined, SpanStatusCode.ERROR]);
});
