// Replaces the engine's `fetch`.

import { beforeEachRun } from "../rejections.mjs";
import "./classes.mjs";
import { FetchClient } from "./client.mjs";
import { WasiExchange, abandonExchanges, hasHttp } from "./transport.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const refuseAtTopLevel = fetch;

/** @type {FetchClient | undefined} */
let client;

/** @type {ConstructorParameters<typeof FetchClient>[0]} */
function open(request) {
  if (hasHttp) return new WasiExchange(request);
  throw new TypeError(
    "fetch needs HTTP: add `import wasi:http/outgoing-handler@0.2.0;` to the world in wit/world.wit, and grant the host",
  );
}

globalThis.fetch = function fetch(/** @type {RequestInfo | URL} */ input, /** @type {RequestInit=} */ init) {
  return host.isLoading ? refuseAtTopLevel(input) : (client ??= new FetchClient(open)).fetch(input, init);
};

Reflect.get(globalThis, Symbol.for("sprag.runtime")).classifyHttpError = (/** @type {unknown} */ error) =>
  client?.classify(error);

beforeEachRun.push(() => {
  if (client) abandonExchanges();
  client = undefined;
});
