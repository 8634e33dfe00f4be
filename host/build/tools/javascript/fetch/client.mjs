// The parts of `fetch` that a component shares with the SDK's test host: the arguments that need a Request, and the
// errors. The test host has a copy of this file, which therefore imports nothing.

/**
 * @typedef {object} Call
 * @property {string} method
 * @property {URL} url
 * @property {Headers} headers
 * @property {string | Uint8Array | undefined} body
 * @property {AbortSignal} signal
 * @property {string} redirectMode
 *
 * @typedef {{ code: string, detail?: string, text: string }} HttpFailure The host classifies its wasi:http code.
 */

/** Ignoring these would skip a check, a proxy or a client certificate. */
const UNSUPPORTED_OPTIONS = ["integrity", "dispatcher"];
/** In the order of the contract's `redirect-mode`. */
export const REDIRECT_MODES = ["follow", "manual", "error"];

/**
 * Node's code for each wasi:http error code that has one. Libraries use it to decide on a retry.
 * @type {Record<string, string | undefined>}
 */
const NODE_CODES = {
  "DNS-error": "ENOTFOUND",
  "destination-unavailable": "EHOSTUNREACH",
  "connection-refused": "ECONNREFUSED",
  "connection-terminated": "UND_ERR_SOCKET",
  "connection-timeout": "UND_ERR_CONNECT_TIMEOUT",
  "connection-read-timeout": "UND_ERR_HEADERS_TIMEOUT",
  "HTTP-response-incomplete": "UND_ERR_SOCKET",
};

/**
 * wasi:http does not pass on the server's reason phrase.
 * @type {Record<number, string | undefined>}
 */
// prettier-ignore
const REASON_PHRASES = {
  200: "OK", 201: "Created", 202: "Accepted", 203: "Non-Authoritative Information", 204: "No Content",
  205: "Reset Content", 206: "Partial Content", 207: "Multi-Status", 300: "Multiple Choices", 301: "Moved Permanently",
  302: "Found", 303: "See Other", 304: "Not Modified", 307: "Temporary Redirect", 308: "Permanent Redirect",
  400: "Bad Request", 401: "Unauthorized", 402: "Payment Required", 403: "Forbidden", 404: "Not Found",
  405: "Method Not Allowed", 406: "Not Acceptable", 407: "Proxy Authentication Required", 408: "Request Timeout",
  409: "Conflict", 410: "Gone", 411: "Length Required", 412: "Precondition Failed", 413: "Payload Too Large",
  414: "URI Too Long", 415: "Unsupported Media Type", 416: "Range Not Satisfiable", 417: "Expectation Failed",
  418: "I'm a Teapot", 421: "Misdirected Request", 422: "Unprocessable Entity", 423: "Locked", 424: "Failed Dependency",
  425: "Too Early", 426: "Upgrade Required", 428: "Precondition Required", 429: "Too Many Requests",
  431: "Request Header Fields Too Large", 451: "Unavailable For Legal Reasons", 500: "Internal Server Error",
  501: "Not Implemented", 502: "Bad Gateway", 503: "Service Unavailable", 504: "Gateway Timeout",
  505: "HTTP Version Not Supported", 507: "Insufficient Storage", 511: "Network Authentication Required",
};

/** @type {(status: number) => string} */
export const reasonPhrase = (status) => REASON_PHRASES[status] ?? "";

/**
 * Texts are stored, so they name the host but not the path.
 * @type {(url: URL, code: string, detail?: string) => string}
 */
function describeFailure(url, code, detail) {
  const text = `${url.host}: ${detail ?? code}`;
  if (code === "HTTP-request-denied") {
    const grant = `http:${url.host}${url.protocol === "http:" && !url.port ? ":80" : ""}`;
    return detail ? text : `${text}; add "${grant}" to the handler's grants`;
  }
  if (code === "destination-IP-prohibited") return `${text}; the host's log has the reason`;
  if (code === "connection-limit-reached")
    return `${url.host}: ${detail ?? "too many requests (limits.http_requests)"}`;
  return text;
}

/**
 * An error and the errors that it wraps. Libraries keep them in `cause`, `detail`, `errors`, `originalError` and so on.
 * @type {(error: unknown) => Set<any>}
 */
function wrappedErrors(error) {
  const found = new Set([error]);
  for (const outer of found) {
    if (typeof outer !== "object" || outer === null) continue;
    for (const { value } of Object.values(Object.getOwnPropertyDescriptors(outer))) {
      for (const inner of Array.isArray(value) ? value : [value]) if (inner instanceof Error) found.add(inner);
    }
  }
  return found;
}

/** @type {(error: any) => boolean} */
const isTimeout = (error) =>
  [error?.name, error?.code, error?.constructor?.name].some(
    (name) => typeof name === "string" && /timed?_?out|^AbortError$|^ECONNABORTED$/i.test(name),
  );

/** @type {(body: any) => string | Uint8Array | undefined} Undefined if there is none, or it must be awaited. */
export function copyBody(body) {
  if (typeof body === "string" || body instanceof URLSearchParams) return `${body}`;
  if (body instanceof ArrayBuffer) return new Uint8Array(body).slice();
  return ArrayBuffer.isView(body) ? new Uint8Array(body.buffer, body.byteOffset, body.byteLength).slice() : undefined;
}

/**
 * Returns a promise only if it has to read the body, because the request then loses its place among the host calls.
 * @param {RequestInfo | URL} input
 * @param {RequestInit | undefined} init
 * @param {(request: Request) => Call["body"]} findBody Returns the body if `copyBody` has been able to.
 * @returns {Call | Promise<Call>}
 */
export function prepareCall(input, init, findBody) {
  const option = UNSUPPORTED_OPTIONS.find((name) => Object(init)[name]);
  if (option) {
    const text = `fetch has no ${option} option in a handler; remove it`;
    throw new TypeError(Reflect.get(globalThis, Symbol.for("sprag.runtime")).refuse(`fetch:${option}`, text));
  }
  const given = /** @type {any} */ (init?.body);
  // The engine would send an iterable body, such as a Node.js stream, as the text "[object Object]".
  if (given?.[Symbol.asyncIterator] && !(given instanceof ReadableStream)) {
    return collect(given).then((body) => prepareCall(input, { ...init, body }, () => undefined));
  }
  const request = new Request(input, init);
  const { method, headers, signal, redirect: redirectMode } = request;
  signal.throwIfAborted();
  const url = new URL(request.url);
  if (url.username || url.password) throw new TypeError("fetch does not accept a URL that includes credentials");
  const call = { method, url, headers, body: findBody(request), signal, redirectMode };
  if (call.body !== undefined || !request.body) return call;
  return request.arrayBuffer().then((buffer) => ({ ...call, body: new Uint8Array(buffer) }));
}

/** @param {AsyncIterable<BlobPart>} body */
async function collect(body) {
  const chunks = [];
  for await (const chunk of body) chunks.push(chunk);
  return new Blob(chunks);
}

/** @type {(reason: string) => TypeError} */
export const fetchFailed = (reason) => new TypeError("fetch failed", { cause: new Error(reason) });

/**
 * Sets the properties that the constructor of a Response does not accept.
 * @type {(response: Response, status: number, headers: [string, string][], url: string, redirected: boolean) => Response}
 */
export function withHead(response, status, headers, url, redirected) {
  const properties = {
    status,
    ok: status >= 200 && status <= 299,
    statusText: reasonPhrase(status),
    headers: new Headers(headers),
    type: "basic",
    url,
    redirected,
    clone: () => withHead(Response.prototype.clone.call(response), status, headers, url, redirected),
  };
  for (const [name, value] of Object.entries(properties)) {
    Object.defineProperty(response, name, { value, configurable: true, writable: name === "clone" });
  }
  return response;
}

/** @type {(url: URL) => Response} */
export function dataResponse(url) {
  const [, type, base64, data] = /^data:([^,]*?)(;\s*base64)?,([^#]*)/i.exec(url.href) ?? [];
  if (data === undefined) throw fetchFailed("the data URL is invalid");
  const text = data.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  const bytes = Uint8Array.from(base64 ? atob(text) : text, (character) => character.charCodeAt(0));
  /** @type {[string, string][]} */
  const headers = [["content-type", type || "text/plain;charset=US-ASCII"]];
  return withHead(new Response(bytes, { headers }), 200, headers, url.href, false);
}

/** The errors that the requests of one run have thrown. */
export class RequestFailures {
  /** @type {Map<unknown, HttpFailure>} In order. */
  #failures = new Map();

  /**
   * Returns Node's error for a wasi:http error code.
   * @type {(url: string, message: string, code: string, detail?: string) => TypeError}
   */
  add(url, message, code, detail) {
    const failure = { code, detail, text: describeFailure(new URL(url), code, detail) };
    const cause = Object.assign(new Error(failure.text), { code: NODE_CODES[code] ?? code });
    const error = new TypeError(message, { cause });
    this.#failures.set(cause, failure).set(error, failure);
    return error;
  }

  /**
   * Returns the failure of the request that caused an uncaught error, if one did.
   * @param {unknown} error
   * @param {string} [unanswered] The URL of a request that is waiting for the server, or was when it was aborted.
   * @returns {HttpFailure | undefined}
   */
  classify(error, unanswered) {
    const failures = this.#failures;
    const errors = [...wrappedErrors(error)];
    const thrown = errors.find((inner) => failures.has(inner));
    if (thrown) return failures.get(thrown);
    // Libraries with a timeout abort or abandon the request, and throw an error of their own.
    if (unanswered && errors.some(isTimeout)) {
      return { code: "connection-read-timeout", text: `${new URL(unanswered).host}: the request timed out` };
    }
    // Others keep only the message, or replace the error with one that is named after the problem.
    const mentionsFailure = errors.some((inner) =>
      /fetch failed|network ?error|connection ?error/i.test(`${inner?.constructor?.name} ${inner?.message}`),
    );
    return mentionsFailure ? [...failures.values()].at(-1) : undefined;
  }
}
