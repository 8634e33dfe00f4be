// A fake of the part of wasi:http that a blocking client needs, for handlers that import it. It calls the test's stub.

import { decompress } from "./content-coding.js";
import { FORBIDDEN_HEADER, TOKEN, callStub } from "./http.js";
import { Run } from "./run.js";
import { hostError } from "./values.js";

/** The request header that asks the host to decode the response. Stubs and servers never see it. */
const OPT_IN = "sprag-decompress";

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
  // A client writes the body after this call, so the request is complete only when it asks for the response.
  const get = () => {
    const { [OPT_IN]: optIn, ...sent } = headers;
    const response = callStub({ method, url: `${scheme}://${authority}${path}`, headers: sent }, Buffer.concat(chunks));
    const body = optIn === "true" ? decompress(method, response, Run.current().limits.httpBytes) : response.body;
    return { tag: "ok", val: { tag: "ok", val: incomingResponse(response, body) } };
  };
  return resource({ subscribe: () => resource({ block: ignore }), get });
}

/**
 * @param {ReturnType<typeof callStub>} response
 * @param {Uint8Array | string | undefined} body The content, or the reason why it cannot be read.
 */
function incomingResponse({ status, headers }, body) {
  const unread = body ? [body] : [];
  const blockingRead = () => {
    if (typeof body === "string") {
      const payload = { tag: "last-operation-failed", val: resource({ toDebugString: () => body }) };
      throw Object.assign(new Error(body), { payload });
    }
    if (unread.length === 0) throw hostError("closed");
    return unread.pop();
  };
  return resource({
    status: () => status,
    headers: () => resource({ entries: () => [...headers].map(([name, value]) => [name, Buffer.from(value)]) }),
    consume: () => resource({ stream: () => resource({ blockingRead }) }),
  });
}
