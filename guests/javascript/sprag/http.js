// Requests over HTTP, to the hosts that `sprag.toml` grants: `grant = ["http:api.example.com"]`. Needs the import in `wit/world.wit`.
//
//   import * as http from './sprag/http.js';
//
//   const answer = http.post('https://api.example.com/charges', {
//     headers: { 'Idempotency-Key': message.eventId },
//     json: { cents: 500 },
//   });
//   const { id } = answer.success().json();
//
// A request is sent immediately and cannot be rolled back, so a repeated run sends it again. Use an idempotency key
// that stays the same across retries, such as the event id.
//
// `fetch` also works in an `async` handler, and its uncaught errors have the same results.

import { send, stageBody } from 'sprag:handler/http@0.1.7';

import * as check from './arguments.js';
import { charsetOf, decodeText, decodeValue, encodeValue, findValues, parseLines } from './http-fields.js';
import { Failure, failed, transient } from './index.js';
import { parseJson } from './json.js';
import { classifyNetworkError, classifyResponse } from './library-errors.js';

// A host call can pass only so much of a body.
const PIECE = 1 << 20;
const OPTIONS = ['headers', 'json', 'body', 'timeout', 'decompress'];

// A request without a response. Network errors are transient.
//
// `error` is `denied` (the host is not granted, or resolves to a blocked address; the log names the grant to add),
// `invalid` (the request is malformed), `too-much` (over `limits.http_requests` or `limits.http_bytes`) or `failed` (no
// complete response; the server may have processed the request).
export class HttpFailed extends Failure {
  constructor(error, text) {
    const { tag, val } = (error === 'failed' ? transient(text) : failed(`http-${error}`, text)).failure;
    super(tag, val, text);
    this.error = error;
  }
}

// A complete HTTP response.
export class Answer {
  // The host's text, until the list is needed.
  #headers;

  static #headersProperty = {
    get() {
      if (typeof this.#headers === 'string') this.#headers = parseLines(this.#headers);
      return this.#headers;
    },
    set(headers) {
      this.#headers = headers;
    },
    enumerable: true,
    configurable: true,
  };

  constructor(host, status, headers, body) {
    // Errors name only the host, because they are stored and the rest of a URL may be secret.
    this.host = host;
    this.status = status;
    this.#headers = headers;
    // Names, in lower case, and bytes: `[[name, value], ...]`. `header(name)` is simpler.
    Object.defineProperty(this, 'headers', Answer.#headersProperty);
    this.body = body;
  }

  // The first header of this name, or undefined. A value that is not UTF-8 is read as ISO-8859-1.
  header(name) {
    return this.headerValues(name)[0];
  }

  // Every header of this name, such as `Set-Cookie` or `Link`, in the server's order.
  headerValues(name) {
    if (typeof this.#headers === 'string') return findValues(this.#headers, name.toLowerCase());
    const found = this.headers.filter(([other]) => other.toLowerCase() === name.toLowerCase());
    return found.map(([, value]) => decodeValue(value));
  }

  // The body in the charset of its `Content-Type`, by default UTF-8.
  text(...extra) {
    check.noMoreArguments('answer.text()', extra);
    const charset = charsetOf(this.header('content-type')) || undefined;
    try {
      return decodeText(this.body, charset);
    } catch (error) {
      throw failed('http-answer', `${this.host}: cannot decode the charset "${charset}": ${error.message}`);
    }
  }

  json(...extra) {
    check.noMoreArguments('answer.json()', extra);
    try {
      return parseJson(this.body);
    } catch (error) {
      throw failed('http-answer', `${this.host}: ${error.message}`);
    }
  }

  // Returns the response if its status is 2xx. The host decides whether another is transient, as 429 and 5xx are, so
  // that the message is redelivered, or fails as `http-status`.
  success(...extra) {
    check.noMoreArguments('answer.success()', extra);
    if (this.status >= 200 && this.status <= 299) return this;
    const text = `${this.host} answered ${this.status}`;
    const start = new TextDecoder().decode(this.body.subarray(0, 1024));
    const { kind, retryAfter } = classifyResponse({ status: this.status, header: (name) => this.header(name), text: start });
    throw kind ? failed(kind, text) : transient(text, { retryAfter });
  }
}

/** @type {(name: string, method: string) => (url: string, options?: object, ...extra: unknown[]) => Answer} */
function shorthand(name, method) {
  const signature = `http.${name}(url, options)`;
  return (url, options, ...extra) => {
    check.noMoreArguments(signature, extra);
    return request(method, url, options);
  };
}

export const get = shorthand('get', 'GET');
export const post = shorthand('post', 'POST');
export const put = shorthand('put', 'PUT');
export const patch = shorthand('patch', 'PATCH');
export const remove = shorthand('remove', 'DELETE');

// Sends a request and waits for the complete response, whatever its status. Redirects are not followed.
//
// `url` must be absolute. Pass `json` (any value) or `body` (a string or bytes). `timeout`, in milliseconds, applies to
// connecting, to the first byte and to each read. It defaults to, and is capped at, the point where a tenth of the
// run's time is left. With `decompress: false`, no compression is requested, and a compressed body is returned as the
// server sent it.
export function request(method, url, options, ...extra) {
  check.noMoreArguments('http.request(method, url, options)', extra);
  const settings = options === undefined ? {} : check.toOptions('options', options, OPTIONS);
  const { headers, json, body, timeout, decompress = true } = settings;
  const parts = /^https?:\/\/([^/?#]*)[^#]*/.exec(url);
  if (parts === null) throw new HttpFailed('invalid', 'the URL must start with https:// or http://');
  const host = parts[1];
  const fields = headers === undefined ? [] : check.toEntries('headers', headers);
  let hasType = false;
  for (let index = 0; index < fields.length; index++) {
    const field = fields[index];
    const isPlain = typeof field[1] === 'number' || typeof field[1] === 'boolean';
    field[1] = isPlain ? String(field[1]) : encodeValue(check.toText(`headers.${field[0]}`, field[1]));
    hasType ||= field[0].toLowerCase() === 'content-type';
  }
  if (json !== undefined && !hasType) fields.push(['content-type', 'application/json']);
  const millis = timeout === undefined ? undefined : check.toDuration('timeout', timeout);
  const outgoing = {
    method: toMethod(host, method),
    url: parts[0],
    headers: fields,
    body: check.toBody(json, body),
    negotiation: decompress ? 'decompress' : 'accept',
    connectTimeout: millis,
    readTimeout: millis,
  };
  try {
    while (outgoing.body?.length > PIECE) {
      stageBody(outgoing.body.subarray(0, PIECE));
      outgoing.body = outgoing.body.subarray(PIECE);
    }
    const response = send(outgoing);
    // The host's array belongs to the realm of the bindings, so it would fail `instanceof Uint8Array`.
    return new Answer(host, response.head.status, response.head.headers, new Uint8Array(response.body));
  } catch (error) {
    throw error.payload?.code === undefined ? error : failure(host, error.payload);
  }
}

function toMethod(host, method) {
  try {
    return check.toText('method', method);
  } catch (error) {
    throw new HttpFailed('invalid', `${host}: invalid request: ${error.message}`);
  }
}

function failure(host, { code, detail }) {
  const error = classifyNetworkError(code, detail).kind?.replace('http-', '') ?? 'failed';
  return new HttpFailed(error, `${host}: ${detail ?? code}`);
}

// `sprag build` runs this against a fake host, whose responses are empty.
globalThis[Symbol.for('sprag.runtime')]?.warmUps?.push(() => {
  post('https://a/b', { headers: { c: 'd' }, json: {} });
  new Answer('a', 200, 'content-type: application/json; charset=utf-8\r\n', check.toBody({ a: 1 })).success().json();
});
