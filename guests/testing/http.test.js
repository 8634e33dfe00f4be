// How `sprag/http.js` reads responses. `run` copies this into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";
import { brotliCompressSync, deflateRawSync, deflateSync, gzipSync } from "node:zlib";

import * as http from "./sprag/http.js";
import { discard, handler } from "./sprag/index.js";
import { TestHost } from "./sprag/testing/index.js";

const now = new Date("1994-11-06T08:49:00Z");

function get(response, read, options) {
  const Event = () => discard(JSON.stringify(read(http.get("https://api.test/", options).success())));
  return new TestHost(handler({ Event }), { now, http: () => response, limits: { httpBytes: 1000 } }).deliver("Event");
}

test("compressed bodies are decoded unless the request opts out", async () => {
  const read = (answer) => [answer.header("content-encoding"), answer.body.length];
  const stacked = (text) => brotliCompressSync(gzipSync(text));
  const encoders = { gzip: gzipSync, deflate: deflateSync, Deflate: deflateRawSync, "gzip, br": stacked };
  for (const [coding, encode] of Object.entries(encoders)) {
    const response = { headers: { "Content-Encoding": coding }, body: encode("x".repeat(500)) };
    const run = await get(response, read);
    assert.deepEqual([run.reason, run.requests[0].headers], ["[null,500]", {}]);
    const raw = await get(response, read, { decompress: false });
    assert.deepEqual(JSON.parse(raw.reason), [coding, response.body.length]);
  }
  const gzip = (body) => get({ headers: { "Content-Encoding": "gzip" }, body }, read);
  assert.match((await gzip("plain")).text, /not valid gzip/);
  assert.equal((await gzip(gzipSync("x".repeat(1001)))).kind, "http-too-much");
});

const typed = (parameters, hex) => ({
  headers: { "Content-Type": `application/json${parameters}` },
  body: Buffer.from(hex, "hex"),
});

test("text follows the declared charset", async () => {
  for (const [parameters, hex, expected] of [
    ["", "c3a9", "é"],
    [";charset=ISO-8859-1", "c3a9", "Ã©"],
    ['; note="x;charset=utf-16" ; CharSet="Windows-1252"', "e9", "é"],
    ["; charset=utf-16", "feff00e9", "é"],
    ["; charset=utf-16", "fffee900", "é"],
  ]) {
    assert.equal(JSON.parse((await get(typed(parameters, hex), (it) => it.text())).reason), expected);
  }
  assert.equal((await get(typed("; charset=unknown", "61"), (it) => it.text())).kind, "http-answer");
});

test("json is UTF-8, whatever the charset", async () => {
  const json = (parameters, hex) => get(typed(parameters, hex), (it) => it.json());
  for (const hex of ["22c3a922", "efbbbf22c3a922"]) {
    assert.equal((await json(";charset=ISO-8859-1", hex)).reason, '"é"');
  }
  for (const run of [await json(";charset=ISO-8859-1", "22e922"), await json(";charset=utf-16", "feff00220022")]) {
    assert.equal(run.kind, "http-answer");
    assert.match(run.text, /UTF-8/);
  }
});

test("repeated and non-UTF-8 headers are readable", () => {
  const fields = ["", "636166e9", "636166c3a9"].map((hex) => ["x", Buffer.from(hex, "hex")]);
  assert.deepEqual(new http.Answer("", 200, fields, new Uint8Array()).headerValues("X"), ["", "café", "café"]);
});

// The dates are those of RFC 9110, section 5.6.7.
test("Retry-After may be seconds or a date, in any local time zone", async (t) => {
  process.env.TZ = "America/St_Johns";
  t.after(() => (process.env.TZ = "UTC"));
  for (const [headers, expected] of [
    [{ "Retry-After": "Sun, 06 Nov 1994 08:49:37 GMT" }, 37_000],
    [{ "Retry-After": "Sunday, 06-Nov-94 08:49:37 GMT" }, 37_000],
    [{ "Retry-After": "Sun Nov  6 08:49:37 1994", Date: "Sun, 06 Nov 1994 08:49:30 GMT" }, 7000],
    [{ "Retry-After": "Sat, 05 Nov 1994 08:49:37 GMT" }, 0],
    [{ "Retry-After": "9".repeat(30) }, 2 ** 31 * 1000],
    ...["soon", "+5", "1.5", "Sun, 36 Nov 1994 08:49:37 GMT"].map((value) => [{ "Retry-After": value }, undefined]),
  ]) {
    const run = await get({ status: 503, headers });
    assert.deepEqual([run.result, run.retryAfter], ["transient", expected]);
  }
});
