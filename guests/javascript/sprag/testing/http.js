// Calls the test's stub, and fakes the part of the host's `http` interface that the SDK uses.

import { toBody, toOptions } from "../arguments.js";
import { encodeValue } from "../http-fields.js";
import { toInputJson } from "../json.js";
import { Statement } from "../pg/statement.js";
import { decompress } from "./content-coding.js";
import { Run } from "./run.js";
import { Content, hostError } from "./values.js";

export const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
export const FORBIDDEN_HEADER =
  /^(host|(proxy-)?connection|keep-alive|proxy-auth(enticate|orization)|transfer-encoding|upgrade|http2-settings)$/i;

const SAFE_METHODS = ["GET", "HEAD", "OPTIONS", "TRACE"];

/** @type {(run: Run, method: string, statementCount?: number) => void} Unlike the host, this does not see the writes of functions. */
function refuseRequestAfterWrite(run, method, statementCount) {
  if (run.options.allowRequestsAfterWrites || SAFE_METHODS.includes(method)) return;
  if (!run.statements.slice(0, statementCount).some(({ text }) => new Statement(text).effects.targets.length > 0))
    return;
  const text =
    `a ${method} request after a SQL write was not sent. Send the request first, use two steps of a workflow, or ` +
    "publish a message. If the request is safe to repeat, set allow_requests_after_writes in sprag.toml, and " +
    "allowRequestsAfterWrites in the test host's options";
  run.refusal ??= { kind: "request-after-write", text };
  throw hostError("HTTP-request-denied");
}

/**
 * @param {{ method: string, url: string, headers: Record<string, string> }} head
 * @param {Uint8Array} content
 * @param {number} [statementCount] The SQL statements that precede the request, if others have run since it was made.
 */
export function callStub(head, content, statementCount) {
  const run = Run.current();
  if (!TOKEN.test(head.method) || head.method === "CONNECT") throw hostError("HTTP-request-method-invalid");
  if (!/^https?:\/\/[^/@]+\//.test(head.url) || /[ \p{Cc}]/u.test(head.url))
    throw hostError("HTTP-request-URI-invalid");
  refuseRequestAfterWrite(run, head.method, statementCount);
  if (run.requests.length >= run.limits.httpRequests) {
    run.refuse("http-too-much", "limits.http_requests", "the run exceeds limits.httpRequests");
    throw hostError("connection-limit-reached");
  }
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
    return { status, headers: fields, body: toBody(json, body, toInputJson) };
  });
  if (response === undefined) {
    const host = head.url.split("/")[2];
    run.refuse("http-denied", `http:${host}`, `${host}: the test's http stub returned no response`);
    throw hostError("HTTP-request-denied");
  }
  if (response instanceof Error) throw hostError("connection-terminated");
  // The SDK reports this code and an oversized response as the same failure.
  if (response.body && response.body.length > run.limits.httpBytes) {
    run.refuse("http-too-much", "limits.http_bytes", "a response exceeds limits.httpBytes");
    throw hostError("connection-limit-reached");
  }
  return response;
}

/** @type {(code: string, detail?: string) => Error} */
const httpError = (code, detail) => Object.assign(new Error(detail ?? code), { payload: { code, detail } });

/** @type {(reason: string) => Error} */
const invalidHeader = (reason) => httpError("HTTP-request-header-invalid", `invalid request: ${reason}`);

/** @type {(fields: [string, string][], length: number | undefined) => Record<string, string>} */
function toHeaders(fields, length) {
  const headers = new Map();
  for (const [original, byteString] of fields) {
    const name = original.toLowerCase();
    if (!TOKEN.test(original)) throw invalidHeader("a header's name is invalid");
    if (FORBIDDEN_HEADER.test(name)) throw invalidHeader(`the header ${name} is reserved for the host`);
    if (/[^\t -~\x80-\xff]/.test(byteString)) throw invalidHeader(`the header ${name} has an invalid value`);
    const value = Buffer.from(byteString, "latin1").toString();
    if (name === "content-length" && value !== String(length ?? 0)) {
      throw invalidHeader("the header content-length differs from the body's length");
    }
    headers.set(name, headers.has(name) ? `${headers.get(name)}, ${value}` : value);
  }
  if (length !== undefined) headers.set("content-length", String(length));
  return Object.fromEntries(headers);
}

/** @type {Uint8Array[]} */
const stagedPieces = [];

/** @param {Uint8Array} piece */
export function stageBody(piece) {
  stagedPieces.push(piece);
}

/**
 * @param {{ method: string, url: string, headers: [string, string][], body?: Uint8Array, negotiation: string }} request
 */
export function send({ method, url, headers, body, negotiation }) {
  const content = body && Buffer.concat([...stagedPieces.splice(0), body]);
  const head = {
    method,
    url: url.replace(/^\w+:\/\/[^/?]*(?=\?|$)/, "$&/"),
    headers: toHeaders(headers, content?.length),
  };
  let response;
  try {
    response = callStub(head, content ?? Buffer.alloc(0));
  } catch (error) {
    const code = /** @type {any} */ (error).payload?.tag;
    throw code === undefined ? error : httpError(code);
  }
  const limit = Run.current().limits.httpBytes;
  const received = negotiation === "decompress" ? decompress(method, response, limit) : response.body;
  if (typeof received === "string") throw httpError("internal-error", received);
  const lines = [...response.headers].map(([name, value]) => `${name}: ${encodeValue(value)}\r\n`);
  return { head: { status: response.status, headers: lines.join("") }, body: new Uint8Array(received ?? []) };
}
