// Replays the runs that host/build/tests/conformance/test_hosts.rs recorded on the real runtime.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import * as handler from "../conformance/javascript/handler.js";
import { TestHost } from "../javascript/sprag/testing/index.js";

function respond(request) {
  const [route, code, header, body] = request.url.split("/").slice(3);
  if (route === "status") return { status: Number(code), headers: [header.split(":")], body };
  return route.startsWith("length") ? { json: request.body.length } : new Error("closed");
}

const recorded = JSON.parse(readFileSync(process.env.CASES, "utf8"));
for (const [body, expected] of recorded.cases) {
  const host = new TestHost(handler, {
    config: { currency: "EUR", limits: { max: 3 } },
    destinations: ["out", "reports"],
    limits: { outgoingBytes: recorded.outgoing_bytes },
    http: respond,
  });
  host.state.set("seed/a", "1").set("seed/b", "2");
  const run = await host.deliver("Conformance", {
    body,
    sessionId: "s-1",
    correlationId: "c-1",
    replyTo: "sb://namespace/out?type=queue",
    replyToSessionId: "client",
    properties: { RetryCount: 0 },
  });
  const sizes = Object.fromEntries([...host.state].map(([key, value]) => [key, value.length]));
  const published = run.published.map((it) => [
    it.entity,
    it.sessionId,
    it.correlationId,
    it.at?.getTime() ?? null,
    it.entity === "reports" ? it.json() : it.body.length,
  ]);
  assert.deepEqual([run.kind ?? run.result, sizes, published, host.timers.map((it) => it.name)], expected);
}
