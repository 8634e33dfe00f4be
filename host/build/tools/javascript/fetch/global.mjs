// Replaces the engine's `fetch`.

import { noteEffect } from "../dropped-timers.mjs";
import { beforeEachRun } from "../rejections.mjs";
import { FetchClient } from "./client.mjs";
import { createLazyResponse } from "./lazy-response.mjs";
import { HostExchange, abandonExchanges, hasHttp } from "./transport.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const refuseAtTopLevel = fetch;

/** @type {FetchClient | undefined} */
let client;

/** @type {ConstructorParameters<typeof FetchClient>[0]} */
function open(request) {
  if (hasHttp) return new HostExchange(request);
  const text =
    "fetch needs HTTP: add `import wasi:http/outgoing-handler@0.2.0;` to the world in wit/world.wit, and grant the host";
  throw new TypeError(runtime.refuse(`http:${request.url.host}`, text));
}

globalThis.fetch = function fetch(/** @type {RequestInfo | URL} */ input, /** @type {RequestInit=} */ init) {
  if (host.isLoading) return refuseAtTopLevel(input);
  if (host.isTryingTimers) {
    noteEffect("send a request");
    // After an error, a library would retry.
    return new globalThis.Promise(() => {});
  }
  client ??= new FetchClient(open, createLazyResponse);
  return client.fetch(input, init);
};

const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
runtime.classifyHttpError = (/** @type {unknown} */ error) => client?.classify(error);

function forgetRequests() {
  if (client) abandonExchanges();
  client = undefined;
}

beforeEachRun.push(forgetRequests);

// A package may replace the global.
const ownFetch = fetch;
if (hasHttp) {
  runtime.warmUps.push(async () => {
    // Waiting for several requests and for one takes different code.
    const first = ownFetch("http://127.0.0.1:1/a", { method: "POST", body: "b" });
    const response = await ownFetch("https://a/b", { method: "POST", headers: { C: "d", B: "e" }, body: "f" });
    if (response.ok && response.headers.get("content-type")) await response.json();
    await (await first).text();
    await (await ownFetch("https://a/b")).text();
    forgetRequests();
  });
}
