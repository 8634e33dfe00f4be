// Uses of `fetch` whose results must be the same on Node.js, in a component and in the test host.
// `a` and `b` are the origins of two servers that answer as `respond` in test_fetch_server.js does.

const echo = async (url, init) => (await fetch(url, init)).json();
const to = (status, location) => `/redirect?${new URLSearchParams({ status, location })}`;
const head = ({ status, statusText, ok, url, redirected, type }) => ({ status, statusText, ok, url, redirected, type });
const post = { method: "POST", body: "größe", headers: { Authorization: "a", Cookie: "c", "X-Key": "é" } };
/** The engine words its errors differently. */
const attempt = async (run) => {
  try {
    return await run();
  } catch (error) {
    return error.name;
  }
};
const drain = async (stream) => {
  let size = 0;
  for await (const chunk of stream) size += chunk.length;
  return size;
};

const cases = {
  defaults: (a) => echo(`${a}/echo?q=ü#fragment`, { headers: { Connection: "keep-alive" } }),
  ownAccept: (a) => echo(new URL("/echo", a), { method: "delete", headers: { Accept: "text/csv" } }),
  request: (a) => echo(new Request(`${a}/echo`, post)),
  redirects: (a) => Promise.all([301, 302, 303, 307, 308].map((status) => echo(a + to(status, "/echo"), post))),
  async usedRequest(a) {
    const request = new Request(`${a}/echo`, post);
    return [await echo(request, { method: "PUT" }), request.bodyUsed, await attempt(() => fetch(request))];
  },
  longArguments: (a) =>
    echo(`${a}/echo?${"ü".repeat(500)}`, { ...post, headers: { Accept: "k".repeat(3000) }, body: "ü".repeat(5000) }),
  putRedirect: (a) => echo(a + to(302, "/echo"), { ...post, method: "PUT" }),
  otherOrigin: (a, b) => echo(a + to(307, b + to(307, `${a}/echo`)), post),
  followed: async (a) => head((await fetch(a + to(302, "/echo#x"))).clone()),
  manual: async (a) => head(await fetch(new Request(a + to(302, "/echo"), { redirect: "manual" }).clone())),
  refusedRedirect: (a) => fetch(a + to(302, "/echo"), { redirect: "error" }),
  otherScheme: (a) => fetch(a + to(302, "data:,x")),
  loop: (a) => fetch(`${a}/loop`),
  codings: (a) => Promise.all(["gzip", "deflate", "br"].map((coding) => echo(`${a}/compressed?coding=${coding}`))),
  ownCoding: (a) => echo(`${a}/compressed?coding=gzip`, { headers: { "Accept-Encoding": "gzip" } }),
  async headers(a) {
    const { headers } = await fetch(`${a}/headers`);
    return [["x-twice", "x-empty", "x-latin", "x-absent"].map((name) => headers.get(name)), headers.getSetCookie()];
  },
  async emptyBodies(a) {
    const responses = [await fetch(`${a}/status?status=204`), await fetch(`${a}/echo`, { method: "HEAD" })];
    return Promise.all(responses.map(async (response) => [head(response), response.body, await response.text()]));
  },
  unusualStatus: async (a) => (await fetch(`${a}/status?status=999`)).status,
  async clone(a) {
    const response = await fetch(`${a}/bytes`);
    const copy = response.clone();
    return [await response.text(), response.bodyUsed, copy.bodyUsed, (await copy.blob()).size];
  },
  async large(a) {
    let size = 0;
    const response = await fetch(`${a}/mirror`, { method: "PUT", body: new Uint8Array(300_000) });
    for await (const chunk of response.body) size += chunk.length;
    return size;
  },
  searchParams: (a) => echo(`${a}/echo`, { method: "POST", body: new URLSearchParams({ a: "ü &" }) }),
  stream: (a) => echo(`${a}/echo`, { method: "POST", body: new Blob(["a", "b"]).stream(), duplex: "half" }),
  async formData(a) {
    const body = new FormData();
    body.append("name", "ü");
    body.append("file", new Blob(["1,2"], { type: "text/csv" }), "a.csv");
    const form = await (await fetch(`${a}/mirror`, { method: "POST", body })).formData();
    return [form.get("name"), form.get("file").name, form.get("file").type, await form.get("file").text()];
  },
  headerForms: (a) =>
    Promise.all(
      [
        { "X-Key": "a b", Accept: "text/csv", "Content-Type": "a/b" },
        { "X-Key": "a", "x-key": "b" },
        { "X-Key": " a\t" },
        { "X-Key": "" },
        { "X-Key": 7 },
        { "X-Key": "a\nb" },
        { "X-Key": "a\0Cookie\0b" },
        { Accept: undefined },
        { Cookie: "a", cookie: "b" },
        { "X-Key": "€" },
        { "X Key": "a" },
        { "\u212a": "a" },
        [["X-Key", "a"]],
        new Headers({ "X-Key": "a" }),
      ].map((headers) => attempt(() => echo(`${a}/echo`, { method: "POST", headers, body: "b" }))),
    ),
  bodyForms: (a) =>
    Promise.all(
      ["", "\ud800", null, 7, Uint8Array.of(97, 98, 99).subarray(1), Uint8Array.of(97).buffer].map((body) =>
        echo(`${a}/echo`, { method: "PUT", body }),
      ),
    ),
  invalidOptions: (a) =>
    Promise.all([
      ...[
        { body: "b" },
        { method: "HEAD", body: "" },
        { method: "a b" },
        { method: "trace" },
        { redirect: "x" },
        { signal: {} },
      ].map((init) => attempt(() => fetch(`${a}/echo`, init))),
      ...["/echo", "http://", "httpx://a", a.replace("//", "//user@")].map((url) => attempt(() => fetch(url))),
    ]),
  inheritedOptions: (a) => echo(`${a}/echo`, Object.create({ method: "PUT" })),
  changedBody(a) {
    const body = Uint8Array.of(97);
    const echoed = echo(`${a}/echo`, { method: "POST", body });
    body[0] = 98;
    return echoed;
  },
  async identity(a) {
    const response = await fetch(`${a}/headers`);
    return [
      response instanceof Response,
      Object.getPrototypeOf(response) === Response.prototype,
      Object.prototype.toString.call(response),
      response.headers instanceof Headers && response.headers === response.headers,
      [...response.headers.keys()].filter((name) => /^(x|set)-/.test(name)),
      response.body instanceof ReadableStream && response.body === response.body,
      await Response.prototype.text.call(response),
    ];
  },
  async usedBody(a) {
    const response = await fetch(`${a}/echo`);
    const before = response.bodyUsed;
    const reading = response.json();
    const during = response.bodyUsed;
    await reading;
    const again = [() => response.text(), () => response.blob(), () => response.clone(), () => response.json()];
    return [before, during, await Promise.all(again.map(attempt)), response.body.locked, response.bodyUsed];
  },
  async lockedBody(a) {
    const response = await fetch(`${a}/bytes`);
    response.body.getReader();
    return [await attempt(() => response.text()), response.bodyUsed];
  },
  streamedBody: (a) =>
    Promise.all(
      [
        (response) => response.body.getReader().read(),
        (response) => response.body.getReader().cancel(),
        (response) => response.body.getReader().releaseLock(),
        (response) => response.body.cancel(),
        (response) => drain(response.body),
        (response) => response.body.pipeTo(new WritableStream()),
        (response) => drain(response.body.pipeThrough(new TransformStream())),
        (response) => drain(response.clone().body),
        (response) => response.clone() && drain(response.body),
      ].map(async (read) => {
        const response = await fetch(`${a}/bytes`);
        await read(response);
        return [response.bodyUsed, await attempt(() => response.clone().ok), await attempt(() => response.text())];
      }),
    ),
  async readers(a) {
    const get = () => fetch(`${a}/bytes`);
    const buffer = await (await get()).arrayBuffer();
    const invalid = await get();
    const touched = await get();
    const wrapped = await get();
    return [
      [buffer instanceof ArrayBuffer, ...new Uint8Array(buffer)],
      [await (await get()).text(), await (await get()).text()],
      (await (await get()).body.getReader().read()).value instanceof Uint8Array,
      [await attempt(() => invalid.json()), invalid.bodyUsed],
      [touched.body.locked, await touched.text(), touched.bodyUsed],
      await new Response(wrapped.body, wrapped).text(),
      (await (await fetch(`${a}/mirror`, { method: "PUT", body: new Blob(["a"], { type: "a/b" }) })).blob()).type,
    ];
  },
  async largeText(a) {
    const body = "ü".repeat(600_000);
    return (await (await fetch(`${a}/mirror`, { method: "PUT", body })).text()) === body;
  },
  abortedAtOnce(a) {
    const controller = new AbortController();
    const response = fetch(`${a}/echo`, { signal: controller.signal });
    controller.abort(new RangeError());
    return response;
  },
  dataUrl: async () => (await fetch("data:text/plain;base64,w7w=")).text(),
  aborted: (a) => fetch(`${a}/echo`, { signal: AbortSignal.abort() }),
  async abortedBeforeReading(a) {
    const controller = new AbortController();
    const response = await fetch(`${a}/stall`, { signal: controller.signal });
    controller.abort();
    return response.text();
  },
};

/** A stub answers at once, so these need a server. */
const networkCases = {
  timeout(a) {
    // Node.js 20 never fires a timeout whose signal was garbage collected.
    const timeout = (globalThis.retainedSignal = AbortSignal.timeout(1));
    return fetch(`${a}/silent`, { ...post, signal: AbortSignal.any([timeout]) });
  },
  async abortedWhileReading(a) {
    const controller = new AbortController();
    const response = await fetch(`${a}/stall`, { signal: controller.signal });
    setTimeout(() => controller.abort(), 1);
    return response.text();
  },
  // The server answers neither until it has both.
  concurrent: (a) => Promise.all([echo(`${a}/pair`), echo(`${a}/pair`)]),
  reset: (a) => fetch(`${a}/reset`),
  truncated: async (a) => (await fetch(`${a}/truncated`)).text(),
  // A failure that the code handles must leave no unhandled rejection inside the engine's streams.
  truncatedStreams: (a) =>
    Promise.all(
      [
        (response) => drain(response.body),
        (response) => drain(response.body.pipeThrough(new TransformStream())),
        (response) => response.body.pipeTo(new WritableStream()),
        (response) => response.clone().text(),
        (response) => response.blob(),
      ].map((read) => attempt(async () => read(await fetch(`${a}/truncated`)))),
    ),
};

/** Forms of a POST request that keep their place among a handler's other host calls. */
export const orderedPosts = [
  (url) => fetch(url, { method: "POST", body: "{}" }),
  (url) => fetch(url, { method: "POST", body: "{}", signal: new AbortController().signal }),
  (url) => fetch(url, { method: "POST", body: "{}", headers: new Headers({ "X-Key": "a" }) }),
  (url) => fetch(url, { method: "POST", body: new URLSearchParams({ a: "b" }) }),
  (url) => fetch(new Request(url, { method: "POST", body: "{}" }).clone()),
];

/** Returns each case's result or error. */
export async function runCases({ a, b, network }) {
  const results = {};
  for (const [name, run] of Object.entries({ ...cases, ...(network && networkCases) })) {
    results[name] = await run(a, b).catch((error) => [error.name, error instanceof TypeError && error.message]);
  }
  return results;
}
