// Replaces the engine's `fetch`. The usual arguments go to the host unchecked, without a Request, Headers or a URL.

import { noteEffect } from "../dropped-timers.mjs";
import { beforeEachRun } from "../rejections.mjs";
import { findKnownBody } from "./classes.mjs";
import { REDIRECT_MODES, dataResponse, prepareCall } from "./client.mjs";
import { createLazyResponse } from "./lazy-response.mjs";
import { BYTES, Exchange, NO_BODY, TEXT, abandonExchanges, hasHttp } from "./transport.mjs";

/** @import { Call } from "./client.mjs" */

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
const refuseAtTopLevel = fetch;
const { getPrototypeOf, keys, prototype: objectPrototype } = Object;
const NO_OPTIONS = Object.create(null);

/** @type {(input: any, init: any) => Promise<Response> | undefined} Undefined if the arguments need a Request. */
function sendDirectly(input, init) {
  const url = typeof input === "string" ? input : input instanceof URL ? input.href : "";
  if (!hasHttp || !url.startsWith("http") || init.integrity || init.dispatcher) return undefined;
  const { method = "GET", headers, body, signal, redirect } = init;
  const redirectMode = redirect === undefined ? 0 : REDIRECT_MODES.indexOf(redirect);
  if (typeof method !== "string" || redirectMode < 0) return undefined;
  if (signal !== undefined && signal !== null && !(signal instanceof AbortSignal && !signal.aborted)) return undefined;
  const bodyType = typeof body === "string" ? TEXT : body === undefined || body === null ? NO_BODY : BYTES;
  if (bodyType === BYTES && !(body instanceof Uint8Array)) return undefined;
  let fields = "";
  let count = 0;
  if (headers === undefined) {
    // The host adds the defaults.
  } else if (headers !== null && getPrototypeOf(headers) === objectPrototype && !headers[Symbol.iterator]) {
    const names = keys(headers);
    for (; count < names.length; count++) fields += `${names[count]}\0${headers[names[count]]}\0`;
  } else {
    [fields, count] = joinHeaders(headers instanceof Headers ? headers : new Headers(headers));
  }
  // The copy keeps a later change out of the request.
  const content = bodyType === BYTES ? new Uint8Array(body) : (body ?? "");
  const exchange = new Exchange(url, signal ?? undefined, createLazyResponse);
  return exchange.send(method, fields, count, bodyType, content, redirectMode);
}

/** @type {(headers: Headers) => [string, number]} */
function joinHeaders(headers) {
  const fields = Array.from(headers, (field) => `${field[0]}\0${field[1]}\0`);
  return [fields.join(""), fields.length];
}

/** @type {(call: Call) => Promise<Response>} */
function sendCall({ method, url, headers, body, signal, redirectMode }) {
  signal.throwIfAborted();
  if (url.protocol === "data:") return Promise.resolve(dataResponse(url));
  if (!hasHttp) {
    const text =
      "fetch needs HTTP: add `import wasi:http/outgoing-handler@0.2.0;` to the world in wit/world.wit, and grant the host";
    throw new TypeError(runtime.refuse(`http:${url.host}`, text));
  }
  const [fields, count] = joinHeaders(headers);
  const mode = REDIRECT_MODES.indexOf(redirectMode);
  const exchange = new Exchange(url.href, signal, createLazyResponse);
  return exchange.send(method, fields, count, body === undefined ? NO_BODY : BYTES, body ?? "", mode);
}

globalThis.fetch = function fetch(/** @type {RequestInfo | URL} */ input, /** @type {RequestInit=} */ init) {
  if (host.isLoading) return refuseAtTopLevel(input);
  if (host.isTryingTimers) {
    noteEffect("send a request");
    // After an error, a library would retry.
    return new globalThis.Promise(() => {});
  }
  try {
    const response = sendDirectly(input, init ?? NO_OPTIONS);
    if (response !== undefined) return response;
    const call = prepareCall(input, init, findKnownBody);
    return "then" in call ? call.then(sendCall) : sendCall(call);
  } catch (error) {
    return Promise.reject(error);
  }
};

beforeEachRun.push(abandonExchanges);

// A package may replace the global.
const ownFetch = fetch;
if (hasHttp) {
  runtime.warmUps.push(async () => {
    // Waiting for several requests and for one takes different code.
    const first = ownFetch("http://127.0.0.1:1/a", { method: "POST", body: "b" });
    const response = await ownFetch("https://a/b", { method: "POST", headers: { C: "d", B: "e" }, body: "f" });
    if (response.ok && response.headers.get("content-type")) await response.json();
    await (await first).text();
    await (await ownFetch("https://a/b")).json();
  });
}
