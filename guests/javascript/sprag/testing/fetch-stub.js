// A fake of fetch that calls the test's stub. It repeats the host's rules for headers and redirects.

import { decompress } from "./content-coding.js";
import { RequestFailures, copyBody, dataResponse, fetchFailed, prepareCall, withHead } from "./fetch.js";
import { callStub } from "./http.js";

/** @import { Call } from "./fetch.js" */
/** @import { Run } from "./run.js" */

const MAX_REDIRECTS = 20;
const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
const EMPTY_STATUSES = [101, 204, 205, 304];
const BODY_HEADERS = ["content-encoding", "content-language", "content-location", "content-type"];
const CREDENTIAL_HEADERS = ["authorization", "cookie"];
const CONNECTION_HEADER =
  /^(host|(proxy-)?connection|keep-alive|proxy-auth(enticate|orization)|te|transfer-encoding|upgrade|http2-settings|content-length)$/;

const DETAILS = new Map([
  ["HTTP-request-denied", "the test's http stub returned no response"],
  ["connection-limit-reached", "over limits.httpRequests or limits.httpBytes"],
]);

/** @type {WeakMap<Run, RequestFailures>} */
const failures = new WeakMap();

/** @param {Run} run */
export function failuresOf(run) {
  const found = failures.get(run) ?? new RequestFailures();
  failures.set(run, found);
  return found;
}

/** @type {(given: Headers) => Headers} */
function completeHeaders(given) {
  const headers = new Headers([...given].filter(([name]) => !CONNECTION_HEADER.test(name)));
  if (!headers.has("accept")) headers.set("accept", "*/*");
  const codings = headers.get("accept-encoding")?.split(",") ?? [];
  const supported = codings.filter((coding) => !/^\s*zstd\b/i.test(coding));
  if (supported.length < codings.length) headers.set("accept-encoding", supported.join(",").trim() || "identity");
  return headers;
}

/** @type {(call: Call, status: number, location: string) => Call} */
function redirect(call, status, location) {
  // Header values are bytes, and servers send a location in UTF-8.
  const escaped = location.replace(/[\x80-\xff]/g, (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase()}`);
  if (!URL.canParse(escaped, call.url.href)) throw fetchFailed("the redirect's location is not a URL");
  const url = new URL(escaped, call.url.href);
  if (url.username || url.password) throw fetchFailed("the redirect's location includes credentials");
  const { method } = call;
  const becomesGet = status === 303 ? method !== "HEAD" && method !== "GET" : status <= 302 && method === "POST";
  const removed = [...(url.origin === call.url.origin ? [] : CREDENTIAL_HEADERS), ...(becomesGet ? BODY_HEADERS : [])];
  const headers = new Headers([...call.headers].filter(([name]) => !removed.includes(name)));
  return { ...call, url, headers, ...(becomesGet && { method: "GET", body: undefined }) };
}

/** @type {(run: Run, call: Call, statementCount: number) => ReturnType<typeof callStub>} */
function sendHop(run, { method, url, headers, body }, statementCount) {
  if (url.protocol !== "https:" && url.protocol !== "http:") {
    throw fetchFailed("the URL must start with https:// or http://");
  }
  url.hash = "";
  try {
    const content = typeof body === "string" ? new TextEncoder().encode(body) : (body ?? new Uint8Array());
    return callStub({ method, url: url.href, headers: Object.fromEntries(headers) }, content, statementCount);
  } catch (error) {
    const code = /** @type {any} */ (error).payload?.tag;
    throw code ? failuresOf(run).add(url.href, "fetch failed", code, DETAILS.get(code)) : error;
  }
}

/** @type {(run: Run, call: Call, content: Uint8Array | string | undefined) => ReadableStream} A string is an error. */
function createBody(run, { url, signal }, content) {
  /** @param {ReadableStreamDefaultController} controller */
  function pull(controller) {
    signal.throwIfAborted();
    if (typeof content === "string") {
      throw failuresOf(run).add(url.href, "terminated", "HTTP-response-incomplete", content);
    }
    if (content?.length) controller.enqueue(new Uint8Array(content));
    controller.close();
  }
  return new ReadableStream({ pull }, { highWaterMark: 0 });
}

/** @type {(run: Run, input: RequestInfo | URL, init?: RequestInit) => Promise<Response>} */
export async function fetchFromStub(run, input, init) {
  let statementCount = run.statements.length;
  const prepared = prepareCall(input, init, () => copyBody(init?.body));
  // A request that its caller aborts at once is not sent. It keeps its place, unless its body has to be read first.
  let call = "then" in prepared || init?.signal || input instanceof Request ? await prepared : prepared;
  if ("then" in prepared && init?.body) statementCount = run.statements.length;
  call.signal.throwIfAborted();
  if (call.url.protocol === "data:") return dataResponse(call.url);
  call = { ...call, headers: completeHeaders(call.headers) };
  for (let redirects = 0; ; redirects++) {
    const response = sendHop(run, call, statementCount);
    const { status, headers } = response;
    // The handler's code continues before a response arrives.
    await undefined;
    call.signal.throwIfAborted();
    const location = headers.get("location");
    const isRedirect = REDIRECT_STATUSES.includes(status);
    if (isRedirect && call.redirectMode === "error") throw fetchFailed("unexpected redirect");
    if (!isRedirect || call.redirectMode === "manual" || location === null) {
      const content = decompress(call.method, response, run.limits.httpBytes);
      const body = call.method === "HEAD" || EMPTY_STATUSES.includes(status) ? null : createBody(run, call, content);
      return withHead(new Response(body, { headers }), status, [...headers], call.url.href, redirects > 0);
    }
    if (redirects === MAX_REDIRECTS) throw fetchFailed("redirect count exceeded");
    call = redirect(call, status, location);
    statementCount = run.statements.length;
  }
}
