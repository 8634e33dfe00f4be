// `fetch` as Node.js implements it, over a transport that sends single requests. Components use it with the host, and
// the SDK's test host, which has a copy of this file, with the test's stub. It therefore imports nothing.

/**
 * @typedef {[name: string, value: string][]} Fields
 * @typedef {{ method: string, url: URL, headers: Fields, body?: Uint8Array }} Outgoing Names are in lower case.
 * @typedef {{ outgoing: Outgoing, signal?: AbortSignal, redirectMode: string }} Call
 * @typedef {{ status: number, headers: Fields, body?: Uint8Array }} Head With the body, if all of it has arrived.
 * @typedef {{ head: Head, url: string, redirected: boolean, body?: IncomingBody }} Incoming
 *
 * @typedef {object} Exchange One request. A failure has the wasi:http error code in `payload.tag`.
 * @property {() => Promise<Head>} send
 * @property {() => Promise<Uint8Array | undefined>} read The next part of the decoded body, even if the head has it all.
 *   Undefined at its end.
 * @property {() => void} close
 *
 * @typedef {{ code: string, detail?: string, text: string }} HttpFailure The host classifies its wasi:http code.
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
/** The Request constructor passes these on unchanged. */
const SIMPLE_METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
const SIMPLE_OPTIONS = ["method", "headers", "body", "signal", "redirect"];
const REDIRECT_MODES = ["follow", "manual", "error"];
const SIMPLE_NAME = /^[\w-]+$/;
/** Printable ASCII that needs no trimming. */
const SIMPLE_VALUE = /^[!-~](?:[ -~]*[!-~])?$/;
const TEXT_TYPE = "text/plain;charset=UTF-8";
const encoder = new TextEncoder();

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

/** @type {(input: RequestInfo | URL, init?: RequestInit) => Promise<Call>} */
async function prepareCall(input, init) {
  const option = UNSUPPORTED_OPTIONS.find((name) => Object(init)[name]);
  if (option) {
    const text = `fetch has no ${option} option in a handler; remove it`;
    throw new TypeError(Reflect.get(globalThis, Symbol.for("sprag.runtime")).refuse(`fetch:${option}`, text));
  }
  const request = await createRequest(input, init);
  request.signal.throwIfAborted();
  const url = new URL(request.url);
  if (url.username || url.password) throw new TypeError("fetch does not accept a URL that includes credentials");
  const headers = new Headers([...request.headers].filter(([name]) => !CONNECTION_HEADER.test(name)));
  if (!headers.has("accept")) headers.set("accept", "*/*");
  // A server must not choose the one common coding that the host cannot decode.
  const codings = headers.get("accept-encoding")?.split(",") ?? [];
  const supported = codings.filter((coding) => !/^\s*zstd\b/i.test(coding));
  if (supported.length < codings.length) headers.set("accept-encoding", supported.join(",").trim() || "identity");
  const body = request.body ? new Uint8Array(await request.arrayBuffer()) : undefined;
  const outgoing = { method: request.method, url, headers: [...headers], body };
  return { outgoing, signal: request.signal, redirectMode: request.redirect };
}

/** @type {(value: unknown) => boolean} */
const isPlainObject = (value) =>
  typeof value === "object" && value !== null && Object.getPrototypeOf(value) === Object.prototype;

/**
 * Inserts a field in the order of Headers. Returns false, and changes nothing, if the name is there already.
 * @type {(fields: Fields, name: string, value: string) => boolean}
 */
function insertField(fields, name, value) {
  let index = fields.length;
  while (index > 0 && fields[index - 1][0] > name) index--;
  if (index > 0 && fields[index - 1][0] === name) return false;
  for (let last = fields.length; last > index; last--) fields[last] = fields[last - 1];
  fields[index] = [name, value];
  return true;
}

/**
 * Undefined unless the headers are a plain object in which nothing has to be converted, combined, removed or refused.
 * Adds the default fields.
 * @type {(headers: any, hasText: boolean) => Fields | undefined}
 */
function toSimpleFields(headers, hasText) {
  if (headers === undefined) {
    /** @type {Fields[0]} */
    const accept = ["accept", "*/*"];
    return hasText ? [accept, ["content-type", TEXT_TYPE]] : [accept];
  }
  if (!isPlainObject(headers)) return undefined;
  /** @type {Fields} */
  const fields = [];
  const keys = Object.keys(headers);
  if (keys.length !== Reflect.ownKeys(headers).length) return undefined;
  for (let index = 0; index < keys.length; index++) {
    const name = keys[index].toLowerCase();
    const value = headers[keys[index]];
    if (typeof value !== "string" || !SIMPLE_NAME.test(keys[index]) || !SIMPLE_VALUE.test(value)) return undefined;
    if (name === "accept-encoding" || CONNECTION_HEADER.test(name)) return undefined;
    if (!insertField(fields, name, value)) return undefined;
  }
  insertField(fields, "accept", "*/*");
  if (hasText) insertField(fields, "content-type", TEXT_TYPE);
  return fields;
}

/** @type {(input: unknown) => URL | undefined} */
function toSimpleUrl(input) {
  if (typeof input !== "string" && !(input instanceof URL)) return undefined;
  try {
    const text = String(input);
    const url = new URL(text);
    return text.includes("@") && (url.username || url.password) ? undefined : url;
  } catch {
    return undefined;
  }
}

/**
 * Does the work of `prepareCall` for the usual arguments, without a Request, Headers or a stream. Returns undefined for
 * all others, including every invalid one, so that their conversions and errors are those of the real classes.
 * @type {(input: unknown, init?: any) => Call | undefined}
 */
function prepareSimpleCall(input, init = {}) {
  if (!isPlainObject(init)) return undefined;
  const keys = Object.keys(init);
  for (let index = 0; index < keys.length; index++) if (!SIMPLE_OPTIONS.includes(keys[index])) return undefined;
  const { method = "GET", headers, body = null, signal = null, redirect = "follow" } = init;
  if (!SIMPLE_METHODS.includes(method) || !REDIRECT_MODES.includes(redirect)) return undefined;
  if (signal !== null && (!(signal instanceof AbortSignal) || signal.aborted)) return undefined;
  const isText = typeof body === "string";
  if (body !== null && (method === "GET" || method === "HEAD" || !(isText || body instanceof Uint8Array)))
    return undefined;
  const url = toSimpleUrl(input);
  const fields = toSimpleFields(headers, isText);
  if (!url || !fields) return undefined;
  // The copy keeps a later change out of a redirected request.
  const bytes = body === null ? undefined : isText ? encoder.encode(body) : new Uint8Array(body);
  return {
    outgoing: { method, url, headers: fields, body: bytes },
    signal: signal ?? undefined,
    redirectMode: redirect,
  };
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
  const { method } = request;
  const becomesGet = status === 303 ? method !== "HEAD" : status <= 302 && method === "POST";
  const removed = [
    ...(url.origin === request.url.origin ? [] : CREDENTIAL_HEADERS),
    ...(becomesGet ? BODY_HEADERS : []),
  ];
  const headers = request.headers.filter(([name]) => !removed.includes(name));
  return becomesGet ? { method: "GET", url, headers } : { ...request, url, headers };
}

/**
 * A Response that has only the body, and the type that `blob` reads.
 * @type {(incoming: Incoming) => Response}
 */
export function createBodyResponse({ head, body }) {
  const type = new Headers(head.headers).get("content-type");
  return new Response(body ? body.stream() : null, { headers: type ? { "content-type": type } : {} });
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
    statusText: reasonPhrase(status),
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

/** @type {(incoming: Incoming) => Response} */
const createResponse = (incoming) =>
  withHead(createBodyResponse(incoming), incoming.head, incoming.url, incoming.redirected);

/** A response's body, which can be read once: as a whole, or as a stream. */
class IncomingBody {
  #exchange;
  #wait;
  #content;
  #signal;

  /**
   * @param {Exchange} exchange
   * @param {(step: Exchange["read"]) => ReturnType<Exchange["read"]>} wait
   * @param {Uint8Array | undefined} content All of it, if it came with the head.
   * @param {AbortSignal | undefined} signal
   */
  constructor(exchange, wait, content, signal) {
    this.#exchange = exchange;
    this.#wait = wait;
    this.#content = content;
    this.#signal = signal;
  }

  /** @type {<T>(convert: (content: Uint8Array) => T) => Promise<T>} */
  readAll(convert) {
    if (!this.#content || this.#signal?.aborted) return this.#collect().then(convert);
    try {
      return Promise.resolve(convert(this.#content));
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** @type {() => ReadableStream<Uint8Array>} */
  stream() {
    /** @type {UnderlyingDefaultSource<Uint8Array>} */
    const source = {
      // The copy belongs to the handler's realm, so it passes `instanceof Uint8Array`.
      pull: (controller) =>
        this.#read()
          .then((chunk) => (chunk ? controller.enqueue(new Uint8Array(chunk)) : controller.close()))
          .catch((error) => controller.error(error)),
      cancel: () => this.#exchange.close(),
    };
    // Reading ahead would leave a promise pending in a handler that ignores the body.
    return new ReadableStream(source, { highWaterMark: 0 });
  }

  async #read() {
    const chunk = await this.#wait(() => this.#exchange.read());
    if (!chunk) this.#exchange.close();
    return chunk;
  }

  async #collect() {
    const chunks = [];
    for (let chunk = await this.#read(); chunk; chunk = await this.#read()) chunks.push(chunk);
    const content = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
    let offset = 0;
    for (const chunk of chunks) {
      content.set(chunk, offset);
      offset += chunk.length;
    }
    return content;
  }
}

/** The requests of one run. */
export class FetchClient {
  #open;
  #createResponse;
  /** @type {Map<unknown, HttpFailure> | undefined} The errors that requests have thrown, in order. */
  #failures;
  /** @type {URL[]} Requests that are waiting for the server, or were when they were aborted. */
  #unanswered = [];

  /**
   * @param {(request: Outgoing) => Exchange} open
   * @param {(incoming: Incoming) => Response} [create]
   */
  constructor(open, create = createResponse) {
    this.#open = open;
    this.#createResponse = create;
  }

  /** @type {(input: RequestInfo | URL, init?: RequestInit) => Promise<Response>} */
  fetch(input, init) {
    try {
      const call = prepareSimpleCall(input, init);
      if (call && !call.signal) return this.#send(call, 0);
      // A request that its caller aborts at once is not sent.
      return Promise.resolve(call ?? prepareCall(input, init)).then((call) => this.#send(call, 0));
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** @type {(call: Call, redirects: number) => Promise<Response>} */
  #send(call, redirects) {
    const { url } = call.outgoing;
    const { href } = url;
    if (!href.startsWith("https:") && !href.startsWith("http:")) {
      if (url.protocol === "data:" && redirects === 0) return Promise.resolve(dataResponse(url));
      throw fetchFailed("the URL must start with https:// or http://");
    }
    if (href.includes("#")) url.hash = "";
    const exchange = this.#open(call.outgoing);
    /** @param {Head} head */
    const receive = (head) => this.#receive(call, redirects, exchange, head);
    return this.#wait(call, exchange, () => exchange.send(), "fetch failed", receive);
  }

  /** @type {(call: Call, redirects: number, exchange: Exchange, head: Head) => Response | Promise<Response>} */
  #receive(call, redirects, exchange, head) {
    const { outgoing, signal, redirectMode } = call;
    if (redirectMode !== "manual" && REDIRECT_STATUSES.includes(head.status)) {
      const location = new Headers(head.headers).get("location");
      if (redirectMode === "error" || location !== null) {
        exchange.close();
        if (redirectMode === "error") throw fetchFailed("unexpected redirect");
        if (redirects === MAX_REDIRECTS) throw fetchFailed("redirect count exceeded");
        return this.#send({ ...call, outgoing: redirect(outgoing, head.status, String(location)) }, redirects + 1);
      }
    }
    const isEmpty = outgoing.method === "HEAD" || EMPTY_STATUSES.includes(head.status);
    if (isEmpty) exchange.close();
    const body = isEmpty
      ? undefined
      : new IncomingBody(
          exchange,
          (step) => this.#wait(call, exchange, step, "terminated", (chunk) => chunk),
          head.body,
          signal,
        );
    return this.#createResponse({ head, url: outgoing.url.href, redirected: redirects > 0, body });
  }

  /**
   * Runs one step of an exchange until the signal aborts it, and converts the transport's error to Node's.
   * @type {<T, U>(call: Call, exchange: Exchange, step: () => Promise<T>, message: string,
   *   next: (value: T) => U | Promise<U>) => Promise<U>}
   */
  #wait({ outgoing: { url }, signal }, exchange, step, message, next) {
    const unanswered = this.#unanswered;
    unanswered.push(url);
    return (signal ? untilAborted(signal, step) : step()).then(
      (value) => {
        unanswered.splice(unanswered.lastIndexOf(url), 1);
        return next(value);
      },
      (error) => {
        exchange.close();
        if (signal?.aborted) throw signal.reason;
        unanswered.splice(unanswered.lastIndexOf(url), 1);
        throw error?.payload ? this.#networkError(url, error, message) : error;
      },
    );
  }

  /**
   * @param {URL} url
   * @param {{ payload: { tag: string }, detail?: string }} error
   * @param {string} message
   */
  #networkError(url, { payload: { tag }, detail }, message) {
    const failure = { code: tag, detail, text: describeFailure(url, tag, detail) };
    const cause = Object.assign(new Error(failure.text), { code: NODE_CODES[tag] ?? tag });
    const error = new TypeError(message, { cause });
    this.#failures ??= new Map();
    this.#failures.set(cause, failure).set(error, failure);
    return error;
  }

  /**
   * Returns the failure of the request that caused an uncaught error, if one did.
   * @type {(error: unknown) => HttpFailure | undefined}
   */
  classify(error) {
    const failures = this.#failures ?? new Map();
    const errors = [...wrappedErrors(error)];
    const thrown = errors.find((inner) => failures.has(inner));
    if (thrown) return failures.get(thrown);
    // Libraries with a timeout abort or abandon the request, and throw an error of their own.
    const waiting = this.#unanswered.at(-1);
    if (waiting && errors.some(isTimeout)) {
      return { code: "connection-read-timeout", text: `${waiting.host}: the request timed out` };
    }
    // Others keep only the message, or replace the error with one that is named after the problem.
    const mentionsFailure = errors.some((inner) =>
      /fetch failed|network ?error|connection ?error/i.test(`${inner?.constructor?.name} ${inner?.message}`),
    );
    return mentionsFailure ? [...failures.values()].at(-1) : undefined;
  }
}

/** @type {<T>(signal: AbortSignal, step: () => Promise<T>) => Promise<T>} */
function untilAborted(signal, step) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    step().then(
      (value) => {
        signal.removeEventListener("abort", abort);
        resolve(value);
      },
      (error) => {
        signal.removeEventListener("abort", abort);
        reject(error);
      },
    );
  });
}
