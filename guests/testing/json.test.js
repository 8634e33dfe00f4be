// Values keep their meaning in JSON. `run` copies this into a new project.

import assert from "node:assert/strict";
import { test } from "node:test";

import * as http from "./sprag/http.js";
import { JsonNumber, failed, handler, parseJson, publish, stringifyJson } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";

const ID = 820982911946154508n;
const EXACT =
  '{"id":820982911946154508,"n":[-9007199254740993,340282366920938463463374607431768211455,0.1234567890123456789012,' +
  '941277093876681.3,1e999,-1E-999,-0,0.30000000000000004],"__proto__":{"id":9007199254740992},' +
  '"\\u0000":["\\u0000","\\"\\u0000","\\ud800",":12345678901234567890"]}';

const deliver = (Event, options, message) => new TestHost(handler({ Event }), options).deliver("Event", message);
const send = (json) => publish({ entity: "q", eventType: "T", json });

test("a body survives state, SQL, HTTP and publishing", async () => {
  const relay = (message) => {
    state.setJson("k", message.json());
    const { document } = sql.database("db").one("SELECT $1", [state.getJson("k")]);
    send(http.post("https://api.test/", { json: document }).json());
  };
  const stubs = { sql: ({ parameters }) => [{ document: parameters[0] }], http: ({ body }) => ({ body }) };
  assert.equal((await deliver(relay, stubs, { body: EXACT })).published[0].text(), EXACT);
});

test("only numbers that a double would change get another type", () => {
  const read = parseJson("[9007199254740991,9007199254740992,0.10000000000000001,1.50000000000000000000,1e300,5e-324]");
  assert.deepEqual(read, [2 ** 53 - 1, 2n ** 53n, 0.1, 1.5, 1e300, 5e-324]);
  assert.equal(parseJson(" 820982911946154508"), ID);
  const third = parseJson("33.333333333333333333333333333");
  assert.deepEqual([`${third}`, third * 3, third.toFixed(2)], ["33.333333333333333333333333333", 100, "33.33"]);
  assert.throws(() => parseJson("[012345678901234567890]"), SyntaxError);
  assert.throws(() => parseJson(Uint8Array.of(34, 255, 34)), TypeError);
  assert.throws(() => new JsonNumber('1,"admin":true'), TypeError);
});

test("an unreadable body fails a message that has a session, unless it is a call", async () => {
  const read = (message) => deliver((it) => send(it.json()), {}, { body: "{", sessionId: "s", ...message });
  const { result, kind } = await read({});
  assert.deepEqual([result, kind], ["failed", "bad-body"]);
  assert.equal((await read({ replyTo: "$caller" })).result, "dead-letter");
});

test("bytes are UTF-8 with an optional byte order mark, and the error for any others says so", async () => {
  const read = (body) => deliver((message) => send(message.json()), {}, { body });
  for (const text of ['{"a":"é"}', '\ufeff{"a":"é"}']) {
    assert.deepEqual((await read(Buffer.from(text))).published[0].json(), { a: "é" });
  }
  const utf16 = ["{}", "\ufeff{}"].map((text) => Buffer.from(text, "utf16le"));
  for (const body of [...utf16, ...utf16.map((bytes) => Buffer.from(bytes).swap16()), Buffer.from('"é"', "latin1")]) {
    const { result, reason, text } = await read(body);
    assert.deepEqual([result, reason], ["dead-letter", "bad-body"]);
    assert.match(text, /UTF-8/);
  }
});

test("a large BigInt is a string unless the same run read it as a number", async () => {
  const host = new TestHost(handler({ Event: (message) => send([message.json(), ID, new JsonNumber(ID), -0, 2n]) }));
  assert.equal((await host.deliver("Event", { json: ID })).published[0].text(), `[${ID},${ID},${ID},0,2]`);
  assert.equal((await host.deliver("Event", { json: 1 })).published[0].text(), `[1,"${ID}",${ID},0,2]`);
});

test("a large double in state is read back as that double", async () => {
  const doubles = [1767225600123 * 1e6, 2 ** 60, -(2 ** 53), 1e20];
  const run = await deliver(() => {
    state.setJson("k", doubles);
    assert.deepEqual(state.getJson("k"), doubles);
  });
  assert.equal(run.result, "done", run.text);
});

test("a value that would be lost is refused", () => {
  class Money {
    #cents = 5;
    get cents() {
      return this.#cents;
    }
  }
  const colliding = new Map().set(1, "a").set("1", "b");
  const values = [NaN, -Infinity, Object(NaN), new Date(NaN), Symbol(), Promise.resolve(), new Money(), colliding];
  values.push(/a/, new WeakMap(), new Headers(), new ArrayBuffer(1), new Uint8Array(1), [1].values());
  for (const total of values) assert.throws(() => stringifyJson({ total }), /^TypeError: value contains .*"total"/);
  for (const item of [undefined, () => 1]) assert.throws(() => stringifyJson(item), /must be a JSON value/);
  assert.throws(() => stringifyJson([() => 1]), /in an array/);
  assert.equal(stringifyJson([undefined]), "[null]");
});

test("ordinary values are written as usual", () => {
  class Ping {}
  const error = Object.assign(new RangeError("late"), { code: 7 });
  const value = { a: undefined, b() {}, c: new Ping(), d: new URL("a:b"), e: new Map([["__proto__", 1]]), error };
  const expected = '{"c":{},"d":"a:b","e":{"__proto__":1},"error":{"name":"RangeError","message":"late","code":7}}';
  assert.equal(stringifyJson(value), expected);
});

test("half of a character is refused in data, but not in a failure's text", async () => {
  assert.match((await deliver(() => state.set("k", "\ud83d"))).text, /value contains an unpaired surrogate/);
  assert.equal((await deliver(() => failed("late", "\ud83d"))).kind, "late");
});

test("a long string is written as JSON.stringify writes it", () => {
  const value = ["😀".repeat(5000), "\0", `a${"😀".repeat(5000)}`, { text: '"\n\0$&\ud800'.repeat(2000) }];
  assert.equal(stringifyJson(value), JSON.stringify(value));
});

test("the last item of a long array is as exact as a single value", () => {
  const items = Array(300).fill('{"a":0.30000000000000004,"b":"12345678901234567 "}').join();
  for (const last of ["1", "-0", "10000000000000000", "0.1234567890123456789", "1e-400", '"\\u0000"']) {
    const text = `{"\\u0000":"\\"\\u0000","list":[${items},${last}]}`;
    assert.deepEqual(parseJson(text).list.at(-1), parseJson(last));
    assert.equal(stringifyJson(parseJson(text)), text);
  }
  assert.throws(() => stringifyJson([...Array(300).fill(1), NaN]), /contains NaN/);
});
