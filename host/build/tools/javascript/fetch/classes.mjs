// Adds the members of Request and Response that the engine lacks, and corrects those that differ from Node's.

import "../node/globals/abort.mjs";
import "../node/globals/web-streams.mjs";
import "../node/globals/web.mjs";
import { REDIRECT_MODES, copyBody } from "./client.mjs";
import "./form-data.mjs";
import "./headers.mjs";

/** @type {(owner: object, members: object) => void} */
function define(owner, members) {
  Object.defineProperties(owner, Object.getOwnPropertyDescriptors(members));
}

/** @type {WeakMap<object, Response>} A cloned response's own stream is locked; this holds its branch of the body. */
const branches = new WeakMap();

for (const name of ["body", "bodyUsed", "arrayBuffer", "blob"]) {
  const { get, value, ...flags } = Object.getOwnPropertyDescriptor(Response.prototype, name) ?? {};
  /** @this {Response} */
  function onBranch() {
    return (get ?? value).call(branches.get(this) ?? this);
  }
  Object.defineProperty(Response.prototype, name, { ...flags, [get ? "get" : "value"]: onBranch });
}

define(Response.prototype, {
  /** @this {Response} */
  clone() {
    if (this.bodyUsed || this.body?.locked) throw new TypeError("Response.clone: Body has already been consumed.");
    const { status, statusText, headers } = this;
    const init = { status: status >= 200 && status <= 599 ? status : 200, statusText, headers };
    if (!this.body) return new Response(null, init);
    const [own, copy] = this.body.tee();
    branches.set(this, new Response(own, init));
    return new Response(copy, init);
  },
});

/**
 * The engine's parser replaces each byte of a file with its decimal digits. Its names and order are right, so this
 * reads only the contents again.
 * @type {(form: FormData, bytes: Uint8Array<ArrayBuffer>, boundary: string) => FormData}
 */
function withFileContents(form, bytes, boundary) {
  // With a single-byte encoding, offsets in the text are offsets in the bytes.
  const text = new TextDecoder("latin1").decode(bytes);
  const corrected = new FormData();
  let end = text.indexOf(`--${boundary}`);
  for (const [name, value] of form) {
    const start = text.indexOf("\r\n\r\n", end) + 4;
    end = text.indexOf(`\r\n--${boundary}`, start - 2);
    if (typeof value === "string") corrected.append(name, value);
    else corrected.append(name, new File([bytes.slice(start, end)], value.name, { type: value.type }));
  }
  return corrected;
}

const parseForm = Response.prototype.formData;

for (const { prototype } of [Request, Response]) {
  define(prototype, {
    /** @this {Request | Response} */
    async formData() {
      const [type, bytes] = [this.headers.get("content-type") ?? "", new Uint8Array(await this.arrayBuffer())];
      const form = await parseForm.call(new Response(bytes, { headers: { "content-type": type } }));
      const boundary = /boundary="?([^";]+)/i.exec(type)?.[1];
      return boundary ? withFileContents(form, bytes, boundary) : form;
    },
    /** @this {Body} */
    async bytes() {
      return new Uint8Array(await this.arrayBuffer());
    },
    // The engine throws on invalid UTF-8 and keeps a byte order mark.
    /** @this {Body} */
    async text() {
      return new TextDecoder().decode(await this.arrayBuffer());
    },
    /** @this {Body} */
    async json() {
      return JSON.parse(new TextDecoder().decode(await this.arrayBuffer()));
    },
  });
}

/** @type {WeakMap<object, RequestRedirect>} */
const redirectModes = new WeakMap();
/** @type {WeakMap<object, string | Uint8Array | undefined>} With these, `fetch` need not wait to read a body. */
const knownBodies = new WeakMap();
/** @type {WeakSet<object>} The requests whose known body another has taken over. Nothing reads their streams. */
const emptied = new WeakSet();
const isBodyUsed = Object.getOwnPropertyDescriptor(Request.prototype, "bodyUsed")?.get;
const cloneRequest = Request.prototype.clone;

/** @param {Request} request */
export const findKnownBody = (request) => knownBodies.get(request);

globalThis.Request = new Proxy(Request, {
  construct(target, [input, init], subclass) {
    const mode = init?.redirect ?? redirectModes.get(input) ?? "follow";
    if (!REDIRECT_MODES.includes(mode)) throw new TypeError("redirect must be follow, manual or error");
    const request = Reflect.construct(target, [input, init], subclass);
    redirectModes.set(request, mode);
    const body = init?.body ?? undefined;
    knownBodies.set(request, body === undefined ? knownBodies.get(input) : copyBody(body));
    if (body === undefined && knownBodies.get(input) !== undefined) emptied.add(input);
    return request;
  },
});

define(Request.prototype, {
  constructor: Request,
  get bodyUsed() {
    return emptied.has(this) || isBodyUsed?.call(this);
  },
  get redirect() {
    return redirectModes.get(this);
  },
  /** @this {Request} */
  clone() {
    const copy = cloneRequest.call(this);
    redirectModes.set(copy, this.redirect);
    knownBodies.set(copy, knownBodies.get(this));
    return copy;
  },
});
