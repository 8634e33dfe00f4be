// `fetch` as Node.js implements it, over a transport that sends single requests. Components use it with wasi:http, and
// the SDK's test host, which has a copy of this file, with the test's stub. It therefore imports nothing.

/**
 * @typedef {{ method: string, url: URL, headers: Headers, body?: Uint8Array }} Outgoing
 * @typedef {{ status: number, headers: [string, string][] }} Head
 *
 * @typedef {object} Exchange One request. A failure has the wasi:http error code in `payload.tag`.
 * @property {() => Promise<Head>} send
 * @property {() => Promise<Uint8Array | undefined>} read The next part of the decoded body; undefined at its end.
 * @property {() => void} close
 *
 * @typedef {{ kind?: string, text: string }} HttpFailure Transient if it has no kind.
 */

const MAX_REDIRECTS = 20;
/** Ignoring these would skip a check, a proxy or a client certificate. */
const UNSUPPORTED_OPTIONS = ["integrity", "dispatcher"];
const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
const EMPTY_STATUSES = [101, 204, 205, 304];
const BODY_HEADERS = ["content-encoding", "content-language", "content-location", "content-type"];
const CREDENTIAL_HEADERS = ["authorization", "proxy-authorization", "cookie"];
/** The host sets these itself, and refuses a request that has one. */
const CONNECTION_HEADER =
  /^(host|(proxy-)?connection|keep-alive|proxy-auth\w+|te|transfer-encoding|upgrade|http2-settings|content-length)$/;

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

/**
 * The result that `sprag.http` gives for the same error. Texts are stored, so they name the host but not the path.
 * @type {(url: URL, code: string, detail?: string) => HttpFailure}
 */
function describeFailure(url, code, detail) {
  const text = `${url.host}: ${detail ?? code}`;
  if (code === "HTTP-request-denied") {
    const grant = `http:${url.host}${url.protocol === "http:" && !url.port ? ":80" : ""}`;
    return { kind: "http-denied", text: detail ? text : `${text}; add "${grant}" to the handler's grants` };
  }
  if (code === "destination-IP-prohibited") {
    return { kind: "http-denied", text: `${text}; the log shows the grant that its address needs` };
  }
  if (code === "connection-limit-reached") {
    return { kind: "http-too-much", text: `${url.host}: ${detail ?? "too many requests (limits.http_requests)"}` };
  }
  if (detail?.includes("limits.http_bytes")) return { kind: "http-too-much", text };
  return code.startsWith("HTTP-request-") ? { kind: "http-invalid", text } : { text };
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

/**
 * The engine would send an iterable body, such as a Node.js stream, as the text "[object Object]".
 * @type {(input: RequestInfo | URL, init?: RequestInit) => Promise<Request>}
 */
async function createRequest(input, init) {
  const body = /** @type {any} */ (init?.body);
  if (!body?.[Symbol.asyncIterator] || body instanceof ReadableStream) return new Request(input, init);
  const chunks = [];
  for await (const chunk of body) chunks.push(chunk);
  return new Request(input, { ...init, body: new Blob(chunks) });
}

/** @type {(request: Request) => Promise<Outgoing>} */
async function toOutgoing(request) {
  const url = new URL(request.url);
  if (url.username || url.password) throw new TypeError("fetch does not accept a URL that includes credentials");
  const headers = new Headers([...request.headers].filter(([name]) => !CONNECTION_HEADER.test(name)));
  if (!headers.has("accept")) headers.set("accept", "*/*");
  // A server must not choose the one common coding that the host cannot decode.
  const codings = headers.get("accept-encoding")?.split(",") ?? [];
  const supported = codings.filter((coding) => !/^\s*zstd\b/i.test(coding));
  if (supported.length < codings.length) headers.set("accept-encoding", supported.join(",").trim() || "identity");
  const body = request.body ? new Uint8Array(await request.arrayBuffer()) : undefined;
  return { method: request.method, url, headers, body };
}

/** @type {(reason: string) => TypeError} */
const fetchFailed = (reason) => new TypeError("fetch failed", { cause: new Error(reason) });

/** @type {(request: Outgoing, status: number, location: string) => Outgoing} */
function redirect(request, status, location) {
  let url;
  try {
    // Header values are bytes, and servers send a location in UTF-8.
    const escaped = location.replace(/[\x80-\xff]/g, (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase()}`);
    url = new URL(escaped, request.url.href);
  } catch {
    throw fetchFailed("the redirect's location is not a URL");
  }
  if (url.username || url.password) throw fetchFailed("the redirect's location includes credentials");
  const { method, headers } = request;
  if (url.origin !== request.url.origin) for (const name of CREDENTIAL_HEADERS) headers.delete(name);
  const becomesGet = status === 303 ? method !== "HEAD" : status <= 302 && method === "POST";
  if (!becomesGet) return { ...request, url };
  for (const name of BODY_HEADERS) headers.delete(name);
  return { method: "GET", url, headers };
}

/**
 * Sets the properties that the constructor of a Response does not accept.
 * @type {(response: Response, head: Head, url: string, redirected: boolean) => Response}
 */
function withHead(response, head, url, redirected) {
  const { status } = head;
  const properties = {
    status,
    ok: status >= 200 && status <= 299,
    statusText: REASON_PHRASES[status] ?? "",
    headers: new Headers(head.headers),
    type: "basic",
    url,
    redirected,
    clone: () => withHead(Response.prototype.clone.call(response), head, url, redirected),
  };
  for (const [name, value] of Object.entries(properties)) {
    Object.defineProperty(response, name, { value, configurable: true, writable: name === "clone" });
  }
  return response;
}

/** @type {(url: URL) => Response} */
function dataResponse(url) {
  const [, type, base64, data] = /^data:([^,]*?)(;\s*base64)?,([^#]*)/i.exec(url.href) ?? [];
  if (data === undefined) throw fetchFailed("the data URL is invalid");
  const text = data.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  const bytes = Uint8Array.from(base64 ? atob(text) : text, (character) => character.charCodeAt(0));
  /** @type {Head["headers"]} */
  const headers = [["content-type", type || "text/plain;charset=US-ASCII"]];
  return withHead(new Response(bytes, { headers }), { status: 200, headers }, url.href, false);
}

/** The requests of one run. */
export class FetchClient {
  #open;
  /** @type {Map<unknown, HttpFailure>} The errors that requests have thrown, in order. */
  #failures = new Map();
  /** @type {Set<{ url: URL }>} Requests that are waiting for the server, or were when they were aborted. */
  #unanswered = new Set();

  /** @param {(request: Outgoing) => Exchange} open */
  constructor(open) {
    this.#open = open;
  }

  /** @type {(input: RequestInfo | URL, init?: RequestInit) => Promise<Response>} */
  async fetch(input, init) {
    const option = UNSUPPORTED_OPTIONS.find((name) => Object(init)[name]);
    if (option) throw new TypeError(`fetch has no ${option} option in a handler; remove it`);
    const request = await createRequest(input, init);
    request.signal.throwIfAborted();
    let outgoing = await toOutgoing(request);
    if (outgoing.url.protocol === "data:") return dataResponse(outgoing.url);
    for (let redirects = 0; ; redirects++) {
      const { url, method } = outgoing;
      url.hash = "";
      if (!/^https?:$/.test(url.protocol)) throw fetchFailed("the URL must start with https:// or http://");
      const exchange = this.#open(outgoing);
      /** @type {<T>(step: () => Promise<T>, message: string) => Promise<T>} */
      const wait = (step, message) =>
        this.#wait(url, request.signal, step, message).catch((error) => {
          exchange.close();
          throw error;
        });
      const head = await wait(() => exchange.send(), "fetch failed");
      const headers = new Headers(head.headers);
      const location = headers.get("location");
      const mode = REDIRECT_STATUSES.includes(head.status) ? request.redirect : "manual";
      if (mode === "error" || (mode === "follow" && location !== null)) {
        exchange.close();
        if (mode === "error") throw fetchFailed("unexpected redirect");
        if (redirects === MAX_REDIRECTS) throw fetchFailed("redirect count exceeded");
        outgoing = redirect(outgoing, head.status, String(location));
        continue;
      }
      const isEmpty = method === "HEAD" || EMPTY_STATUSES.includes(head.status);
      if (isEmpty) exchange.close();
      const body = isEmpty ? null : bodyStream(() => wait(() => exchange.read(), "terminated"), exchange);
      // `blob` reads the type from the constructor's headers.
      const type = headers.get("content-type");
      const response = new Response(body, { headers: type ? { "content-type": type } : {} });
      return withHead(response, head, url.href, redirects > 0);
    }
  }

  /**
   * Runs one step of an exchange until the signal aborts it, and converts the transport's error to Node's.
   * @template T
   * @param {URL} url
   * @param {AbortSignal} signal
   * @param {() => Promise<T>} step
   * @param {string} message
   * @returns {Promise<T>}
   */
  #wait(url, signal, step, message) {
    const waiting = { url };
    this.#unanswered.add(waiting);
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const abort = () => reject(signal.reason);
      const finish = () => {
        signal.removeEventListener("abort", abort);
        if (!signal.aborted) this.#unanswered.delete(waiting);
      };
      signal.addEventListener("abort", abort);
      step().then(
        (value) => {
          finish();
          resolve(value);
        },
        (error) => {
          finish();
          if (!signal.aborted) reject(error?.payload ? this.#networkError(url, error, message) : error);
        },
      );
    });
  }

  /**
   * @param {URL} url
   * @param {{ payload: { tag: string }, detail?: string }} error
   * @param {string} message
   */
  #networkError(url, { payload: { tag }, detail }, message) {
    const failure = describeFailure(url, tag, detail);
    const cause = Object.assign(new Error(failure.text), { code: NODE_CODES[tag] ?? tag });
    const error = new TypeError(message, { cause });
    this.#failures.set(cause, failure).set(error, failure);
    return error;
  }

  /**
   * Returns the failure of the request that caused an uncaught error, if one did.
   * @type {(error: unknown) => HttpFailure | undefined}
   */
  classify(error) {
    const errors = [...wrappedErrors(error)];
    const thrown = errors.find((inner) => this.#failures.has(inner));
    if (thrown) return this.#failures.get(thrown);
    // Libraries with a timeout abort or abandon the request, and throw an error of their own.
    const waiting = [...this.#unanswered].at(-1);
    if (waiting && errors.some(isTimeout)) return { text: `${waiting.url.host}: the request timed out` };
    // Others keep only the message, or replace the error with one that is named after the problem.
    const mentionsFailure = errors.some((inner) =>
      /fetch failed|network ?error|connection ?error/i.test(`${inner?.constructor?.name} ${inner?.message}`),
    );
    return mentionsFailure ? [...this.#failures.values()].at(-1) : undefined;
  }
}

/** @type {(read: Exchange["read"], exchange: Exchange) => ReadableStream<Uint8Array>} */
function bodyStream(read, exchange) {
  /** @type {UnderlyingDefaultSource<Uint8Array>} */
  const source = {
    pull: (controller) =>
      read()
        .then((chunk) => {
          if (chunk) return controller.enqueue(chunk);
          exchange.close();
          controller.close();
        })
        .catch((error) => controller.error(error)),
    cancel: () => exchange.close(),
  };
  // Reading ahead would leave a promise pending in a handler that ignores the body.
  return new ReadableStream(source, { highWaterMark: 0 });
}
