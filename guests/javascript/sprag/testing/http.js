// Fakes of fetch and of the part of wasi:http that the SDK uses. Both call the test's stub.

import { toBody, toOptions } from "../arguments.js";
import { Run } from "./run.js";
import { Content, hostError } from "./values.js";

const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
const FORBIDDEN_HEADER =
  /^(host|(proxy-)?connection|keep-alive|proxy-auth(enticate|orization)|transfer-encoding|upgrade|http2-settings)$/i;

/**
 * @param {{ method: string, url: string, headers: Record<string, string> }} head
 * @param {Uint8Array} content
 */
function send(head, content) {
  const run = Run.current();
  if (!TOKEN.test(head.method) || head.method === "CONNECT") throw hostError("HTTP-request-method-invalid");
  if (!/^https?:\/\/[^/@]+\//.test(head.url) || /[ \p{Cc}]/u.test(head.url))
    throw hostError("HTTP-request-URI-invalid");
  if (run.requests.length >= run.limits.httpRequests) throw hostError("connection-limit-reached");
  const request = Object.assign(new Content(content), head);
  run.requests.push(request);
  const response = run.callStub(() => {
    const stubbed = run.options.http?.(request);
    if (stubbed instanceof Promise) throw new TypeError("the http stub must not be async");
    if (stubbed instanceof Response) throw new TypeError("the http stub must return { status, headers, json | body }");
    if (stubbed === undefined || stubbed instanceof Error) return stubbed;
    const { status = 200, headers, json, body } = toOptions("response", stubbed, ["status", "headers", "json", "body"]);
    const fields = new Headers(headers);
    if (json !== undefined && !fields.has("content-type")) fields.set("content-type", "application/json");
    return { status, headers: fields, body: toBody(json, body) };
  });
  if (response === undefined) throw hostError("HTTP-request-denied");
  if (response instanceof Error) throw hostError("connection-terminated");
  // The SDK reports this code and an oversized response as the same failure.
  if (response.body && response.body.length > run.limits.httpBytes) throw hostError("connection-limit-reached");
  return response;
}

/** @type {(...request: Parameters<typeof fetch>) => Promise<Response>} */
export async function fakeFetch(input, options) {
  const request = new Request(input, options);
  const head = { method: request.method, url: request.url, headers: Object.fromEntries(request.headers) };
  try {
    const { body, ...response } = send(head, new Uint8Array(await request.arrayBuffer()));
    return new Response(body?.slice(), response);
  } catch (cause) {
    throw new TypeError("fetch failed", { cause });
  }
}

const ignore = () => {};

/** @param {object} methods */
const resource = (methods) => ({ ...methods, [Symbol.dispose]: ignore });

class OutgoingRequest {
  method = "GET";
  scheme = "";
  authority = "";
  path = "";
  /** @type {Uint8Array[]} */
  chunks = [];

  /** @param {Record<string, string>} headers */
  constructor(headers) {
    this.headers = headers;
  }

  setMethod = (/** @type {{ val: string }} */ { val }) => (this.method = val);
  setScheme = (/** @type {{ tag: string }} */ { tag }) => (this.scheme = tag.toLowerCase());
  setAuthority = (/** @type {string} */ authority) => (this.authority = authority);
  setPathWithQuery = (/** @type {string} */ path) => (this.path = path);
  body = () => ({ write: () => resource({ checkWrite: () => 65536n, write: this.chunks.push.bind(this.chunks) }) });
}

/** @param {[string, Uint8Array][]} fields */
function fromList(fields) {
  const headers = new Map();
  for (const [name, bytes] of fields) {
    if (FORBIDDEN_HEADER.test(name)) throw hostError("forbidden");
    if (!TOKEN.test(name) || bytes.some((byte) => (byte < 32 && byte !== 9) || byte === 127))
      throw hostError("invalid-syntax");
    const [key, value] = [name.toLowerCase(), new TextDecoder().decode(bytes)];
    headers.set(key, headers.has(key) ? `${headers.get(key)}, ${value}` : value);
  }
  return Object.fromEntries(headers);
}

export const types = {
  Fields: { fromList },
  OutgoingBody: { finish: ignore },
  OutgoingRequest,
  RequestOptions: class {
    setConnectTimeout = ignore;
    setFirstByteTimeout = ignore;
    setBetweenBytesTimeout = ignore;
  },
};

/** @param {OutgoingRequest} request */
export function handle({ method, scheme, authority, path, headers, chunks }) {
  // The SDK writes the body after this call, so the request is complete only when it asks for the response.
  const get = () => {
    const response = send({ method, url: `${scheme}://${authority}${path}`, headers }, Buffer.concat(chunks));
    return { tag: "ok", val: { tag: "ok", val: incomingResponse(response) } };
  };
  return resource({ subscribe: () => resource({ block: ignore }), get });
}

/** @param {ReturnType<typeof send>} response */
function incomingResponse({ status, headers, body }) {
  const unread = body ? [body] : [];
  const blockingRead = () => {
    if (unread.length === 0) throw hostError("closed");
    return unread.pop();
  };
  return resource({
    status: () => status,
    headers: () => resource({ entries: () => [...headers].map(([name, value]) => [name, Buffer.from(value)]) }),
    consume: () => resource({ stream: () => resource({ blockingRead }) }),
  });
}
