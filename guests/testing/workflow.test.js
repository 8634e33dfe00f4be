// The JavaScript SDK's workflows, on the test host. `run` copies this into a new project.

import assert from "node:assert/strict";
import { randomBytes, randomFillSync, randomInt, randomUUID } from "node:crypto";
import { test } from "node:test";

import * as http from "./sprag/http.js";
import { context, deadLetter, discard, failed, handler, handoff, publish, reply, transient } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import * as state from "./sprag/state.js";
import { TestHost } from "./sprag/testing/index.js";
import { CANCEL_WORKFLOW, Cancelled, workflow, workflowProgress } from "./sprag/workflow.js";

const now = new Date("2030-01-01T00:00:00Z");
const SHIELDED = { cancellable: false };
const url = "https://api.test/charges";
const fail = (error) => () => {
  throw error;
};
const kindOf = (error) => (error instanceof Cancelled ? `cancelled: ${error.reason}` : error.kind);

function create(run, options) {
  const Progress = () => reply({ eventType: "Reply", json: workflowProgress("Flow") ?? null });
  const Flow = workflow({ receives: ["A", "B"] }, run);
  const host = new TestHost(handler({ Flow, Progress }), { now, ...options });
  return {
    host,
    send: (type, json) => host.deliver(type, { sessionId: "s", replyTo: "replies", json }),
    flow: () => host.workflow("Flow", "s"),
  };
}

async function start(run, options) {
  const fixture = create(run, options);
  return { ...fixture, started: await fixture.send("Flow") };
}

test("a step commits its result and effects once, also after a crash", async () => {
  const charge = (key) => {
    state.setJson("count", (state.getJson("count") ?? 0) + 1);
    sql.database("db").execute("INSERT");
    publish({ entity: "out", eventType: "Charged" });
    return fetch(url, { headers: { key } }).then(() => new Date());
  };
  const run = async (w) => [await w.step("pay", charge), await w.step("pay", charge), await w.step("none", () => {})];
  const { host, flow, started } = await start(run, { crashSteps: true, sql: () => 1, http: () => ({}) });
  const { output, published, statements, tries } = flow();
  assert.deepEqual(output, [now.toJSON(), now.toJSON(), null]);
  assert.deepEqual([host.state.getJson("count"), published.length, statements.length], [2, 2, 2]);
  assert.equal(tries.map(({ result }) => result).join(), "crashed,done,crashed,done,crashed,done");
  const keys = started.requests.map(({ headers }) => headers.key);
  assert.deepEqual(keys, [tries[0].key, tries[0].key, tries[2].key, tries[2].key]);
  assert.notEqual(keys[0], keys[2]);
});

test("an error is retried with backoff until the step gives up, and leaves no effects", async () => {
  const code = () => {
    state.set("key", "value");
    throw context.deliveryCount() === 2 ? transient("busy", { retryAfter: 5000 }) : new RangeError("no");
  };
  const { host, flow, started } = await start((w) => w.step("pay", code, { giveUpAfter: 70_000 }).catch(kindOf));
  assert.match(started.logs[0].text, /RangeError: no\n +at /);
  await host.advance(100_000);
  const seconds = flow().tries.map(({ at }) => (at - now) / 1000);
  assert.deepEqual(seconds, [0, 1, 6, 10, 18, 34, 64, 70]);
  assert.deepEqual([flow().tries[0].text, flow().output, host.state.size], ["RangeError: no", "gave-up", 0]);
});

test("failures and misuse end a step", async () => {
  for (const [kind, code] of [
    ["declined", fail(failed("declined"))],
    ["declined", () => failed("declined")],
    ["unreadable", fail(deadLetter("unreadable"))],
    ["http-denied", () => fetch(url)],
    ["bad-result", () => NaN],
    ["bad-result", () => discard("no")],
    ["nested-operation", (w) => w.sleep(1)],
    ["nested-operation", (w) => assert.throws(() => w.setStatus(1))],
    ["nested-operation", (w, signal) => signal],
  ]) {
    const { flow } = await start((w) => {
      const signal = w.receive("A");
      return w.step("it", () => code(w, signal)).catch(kindOf);
    });
    assert.deepEqual([flow().output, flow().tries.length], [kind, 1]);
  }
});

test("an uncaught failure is resubmitted at its step", async () => {
  let error = failed("declined", "no funds");
  const { flow, started } = await start(async (w) => {
    await w.step("reserve", () => 1);
    return w.step("pay", () => error ?? "paid");
  });
  assert.deepEqual([started.kind, started.text, flow().phase], ["declined", "step pay: no funds", "failed"]);
  error = undefined;
  await flow().resubmit();
  assert.deepEqual([flow().output, flow().tries.map(({ name }) => name)], ["paid", ["reserve", "pay", "pay"]]);
});

test("an unhandled rejection fails a try or the function, but a failed operation can be awaited later", async () => {
  const inStep = await start((w) => w.step("it", () => void Promise.reject(new Error("lost"))));
  assert.deepEqual([inStep.flow().tries[0].result, inStep.flow().tries[0].text], ["transient", "Error: lost"]);

  const inFunction = await start((w) => {
    Promise.reject(failed("lost"));
    return w.sleep(1);
  });
  assert.equal((await inFunction.host.advance(1))[0].kind, "lost");

  const { host, flow } = await start(async (w) => {
    const early = w.step("early", fail(failed("declined")));
    await w.sleep(1);
    return early.catch(kindOf);
  });
  await host.advance(1);
  assert.equal(flow().output, "declined");
});

test("signals are kept in order, and a receive times out on the workflow's clock", async () => {
  const { host, send, flow } = create(async (w) => {
    await w.sleep(1000);
    const bodies = [(await w.receive(["B", "A"])).json(), (await w.receive(["B", "A"])).json()];
    return [bodies, (await w.receive("A", { timeout: 500 })) === undefined, Date.now() - now];
  });
  await send("A", 1);
  await send("Flow");
  await send("B", 2);
  assert.equal((await send("Flow")).reason, "still-running");
  await host.advance(1499);
  assert.deepEqual(flow().waitingFor, ["receive A"]);
  await host.advance(5000);
  assert.deepEqual(flow().output, [[1, 2], true, 1500]);
});

test("an unreadable start fails", async () => {
  const { host } = await start(async (w, message) => message.json());
  const { result, kind } = await host.deliver("Flow", { sessionId: "t", body: "{" });
  assert.deepEqual([result, kind], ["failed", "bad-body"]);
});

test("an unreadable signal becomes a dead letter, and the workflow keeps waiting", async () => {
  const { host, send, flow } = await start(async (w) => (await w.receive("A")).json());
  assert.equal((await host.deliver("A", { sessionId: "s", body: "{" })).reason, "bad-body");
  await send("A", 7);
  assert.equal(flow().output, 7);
});

test("a scope's timeout ends its receives and retries, but not those that were opened outside it", async () => {
  const { host, send, flow } = await start(async (w) => {
    const shared = w.receive("B").then(() => w.setStatus("seen"));
    const body = (w) => w.wait([w.receive("A"), w.step("it", fail(transient("busy"))), shared]);
    return [await w.scope(body, { timeout: 10 }).catch(kindOf), (await w.receive("A")).json()];
  });
  await host.advance(60_000);
  assert.deepEqual([flow().waitingFor, flow().tries.length], [["receive B", "receive A"], 1]);
  await send("B");
  await send("A", 7);
  assert.deepEqual([flow().status, flow().output], ["seen", ["timed-out", 7]]);
});

test("an operation that outlasts a wait keeps its remaining time, its backoff or its call", async () => {
  const { host, send, flow } = await start(async (w) => {
    const deadline = w.sleep(1000);
    const call = w.call("q", { type: "T" });
    await w.wait([deadline, call, w.sleep(100)]);
    await w.sleep(200);
    await deadline;
    w.setStatus(Date.now() - now);
    const answer = await call;
    const step = w.step("it", () => (context.attempt() === 1 ? transient("busy") : answer));
    await w.wait([step, w.receive("A")]);
    return step;
  });
  await host.advance(5000);
  await flow().calls[0].respond({ json: "answer" });
  await send("A");
  assert.deepEqual([flow().status, flow().calls.length, flow().tries.length], [1000, 1, 1]);
  await host.advance(1000);
  assert.equal(flow().output, "answer");
});

test("calls return JSON, nothing, bytes or a failure", async () => {
  const responses = [
    { json: { a: 1 } },
    { body: "2", contentType: "application/problem+json; charset=utf-8" },
    { body: "3" },
    {},
    { body: "4", contentType: "text/plain" },
    { body: "{" },
    failed("refused"),
  ];
  const describe = (value) => (value instanceof Uint8Array ? [...value] : value);
  const run = (w) =>
    Promise.all(responses.map((_, json) => w.call("q", { type: "T", json }).then(describe).catch(kindOf)));
  const { flow } = await start(run, { call: (call) => responses[call.json()] });
  assert.deepEqual(flow().output, [{ a: 1 }, 2, 3, null, [52], "bad-reply", "refused"]);
  assert.equal(flow().calls[0].sessionId, "s");
});

test("a cancellation is raised at all waits, and a shielded compensation still runs", async () => {
  const { host, send, flow } = await start(async (w) => {
    const code = () => (context.attempt() === 1 ? transient("busy") : "finished");
    const waits = [w.sleep(9000), w.receive("A"), w.step("a", code), w.step("b", code, SHIELDED)];
    w.setStatus(await Promise.all(waits.map((wait) => wait.catch(kindOf))));
    await w.sleep(1, SHIELDED);
    await w.step("refund", () => {}, SHIELDED);
    await waits[0];
  });
  await send(CANCEL_WORKFLOW, { reason: "why" });
  assert.equal((await send(CANCEL_WORKFLOW)).result, "discard");
  await host.advance(1001);
  assert.deepEqual(flow().status, [...Array(3).fill("cancelled: why"), "finished"]);
  assert.deepEqual([flow().phase, flow().tries.at(-1).name], ["cancelled", "refund"]);
});

test("a sent call passes a cancellation on, and a later one is not sent", async () => {
  for (const [response, output] of [
    [failed("cancelled"), ["cancelled: why", "cancelled: why"]],
    [{ json: "shipped" }, ["shipped", "cancelled: why"]],
  ]) {
    const ask = (w, type) => w.call("q", { type }).catch(kindOf);
    const { send, flow } = await start(async (w) => [await ask(w, "First"), await ask(w, "Second")]);
    await send(CANCEL_WORKFLOW, { reason: "why" });
    assert.deepEqual([flow().calls[0].cancelled, flow().waitingFor], [true, ["call First at q"]]);
    await flow().calls[0].respond(response);
    assert.deepEqual([flow().output, flow().calls.length], [output, 1]);
  }
});

test("a workflow restarts, is discarded, and shows its progress", async () => {
  const { send, flow } = create(async (w, message) => {
    w.setStatus(message.json());
    await w.step("it", () => {});
    await w.receive("A");
    return message.json() === 1 ? w.restart(2) : discard("enough");
  });
  const progress = async () => (await send("Progress")).published[0].json();
  assert.equal(await progress(), null);
  await send("Flow", 1);
  await send("A");
  assert.deepEqual(await progress(), { phase: "running", status: 2, waitingFor: ["receive A"], uncommitted: [] });
  assert.notEqual(flow().tries[0].key, flow().tries[1].key);
  await send("A");
  assert.deepEqual((await progress()).error, { kind: "discarded", text: "enough" });

  const skipped = await start(() => discard("not ours"));
  assert.deepEqual([skipped.started.result, skipped.started.reason], ["discard", "not ours"]);
  assert.throws(skipped.flow, /no workflow Flow has started/);
});

test("effects outside a step fail the function, even if it catches the error", async () => {
  for (const effect of [
    () => state.get("a"),
    () => sql.database("db").execute("SELECT"),
    () => http.get(url),
    () => fetch(url),
    () => publish({ entity: "q", eventType: "T" }),
    () => setTimeout(() => {}, 5),
  ]) {
    const { started } = await start(async (w) => {
      assert.throws(effect);
      await w.sleep(1);
    });
    assert.equal(started.kind, "needs-step");
  }
});

test("random bytes need a step", async () => {
  const draws = [
    () => crypto.getRandomValues(new Uint8Array(4)),
    () => randomBytes(4),
    () => randomFillSync(new Uint8Array(4)),
    () => randomInt(4),
  ];
  for (const draw of draws) {
    const { started } = await start(async (w) => {
      assert.throws(draw);
      await w.sleep(1);
    });
    assert.equal(started.kind, "needs-step");
    const { flow } = await start((w) => w.step("draw", () => void draw()));
    assert.equal(flow().phase, "completed");
  }
});

test("clocks and random numbers repeat in a replay, and a replay that differs is reported", async () => {
  const { host, flow } = await start(async (w) => {
    await w.step("draw", Math.random);
    const values = [Math.random(), crypto.randomUUID(), randomUUID(), Date.now()];
    const recorded = await w.step("record", () => values);
    await w.sleep(1000);
    assert.deepEqual(recorded, values);
    return values[0] !== Math.random();
  });
  await host.advance(1000);
  assert.equal(flow().output, true);

  let executions = 0;
  const { started } = await start((w) => w.step(`step-${++executions}`, () => {}));
  assert.equal(started.kind, "nondeterministic");
  assert.match(started.text, /the journal has `step step-1`, but the function has `step step-2`/);
});

test("the function runs until it is idle, and nothing runs after a stop or a step's end", async () => {
  let late = 0;
  const { flow } = await start(async (w) => {
    await w.step("it", () => void setTimeout(() => late++, 0));
    late = 0;
    await w.step("interval", () => void setInterval(() => late++, 1).unref());
    await new Promise((resolve) => setTimeout(resolve, 0));
    late = 0;
    await new Promise((resolve) => setTimeout(resolve, 0));
    await w.receive("A").finally(() => late++);
  });
  assert.deepEqual([flow().waitingFor, late], [["receive A"], 0]);
});

test("mistakes are explained", async () => {
  const run = async () => {};
  assert.throws(() => handler({ A() {}, Flow: workflow({ receives: ["A"] }, run) }), /plain function and is also/);
  assert.throws(() => handler({ "*": workflow(run) }), /its own event type/);
  assert.throws(() => workflow({ recieves: [] }, run), /unknown key recieves/);
  for (const [mistake, expected] of [
    [(w) => w.receive("C"), /add it to the workflow's `receives`/],
    [(w) => w.receive([]), /needs a type/],
    [(w) => w.step(" ", () => {}), /needs a name/],
    [(w) => w.call(" ", { type: "T" }), /needs an entity/],
    [(w) => w.call("q", { type: "T", session: "" }), /session of `call T at q` must not be blank/],
    [(w) => w.step("it"), /code must be a function/],
    [(w) => w.sleep("soon"), /milliseconds/],
    [(w) => w.call("q", {}), /type must be a string/],
    [(w) => w.setStatus("x".repeat(65536)), /the limit is 65536/],
    [() => handoff("later"), /cannot return handoff/],
    [() => new Promise(() => {}), /not a step, a sleep, a receive or a call/],
  ]) {
    assert.match((await start(mistake)).started.text, expected);
  }
});

test("a misplaced option is refused, and opens nothing", async () => {
  const code = () => {};
  const refused = /takes no further argument/;
  assert.throws(() => workflow({}, code, { receives: ["A"] }), refused);
  assert.throws(() => workflowProgress("Flow", { session: "other" }), refused);
  const { flow, started } = await start((w) => {
    for (const mistake of [
      () => w.call("q", { type: "T" }, SHIELDED),
      () => w.step("it", code, { args: [] }, SHIELDED),
      () => w.step("it", code, undefined, SHIELDED),
      () => w.sleep(1, {}, SHIELDED),
      () => w.receive("A", { timeout: 1 }, SHIELDED),
      () => w.scope(code, { timeout: 1 }, SHIELDED),
      () => w.wait([], { timeout: 1 }, SHIELDED),
      () => w.setStatus(1, SHIELDED),
      () => w.reportProgress(1, SHIELDED),
      () => w.restart(1, { session: "other" }),
    ]) {
      assert.throws(mistake, refused);
    }
    return w.receive("B");
  });
  assert.deepEqual(flow().waitingFor, ["receive B"], started.text);
});

test("a handler claims signals once, and explains one that reaches it", async () => {
  const run = async () => {};
  const both = handler({ X: workflow({ receives: ["X", "A"] }, run), Y: workflow({ receives: ["A"] }, run), "*": run });
  assert.deepEqual(both.describe().eventTypes, ["X", "Y", "*", "A"]);
  const withoutSessions = new TestHost({ describe: () => ({ eventTypes: ["A"] }), handle: both.handle });
  const { kind, text } = await withoutSessions.deliver("A");
  assert.deepEqual([kind, /signal.*sessions/.test(text)], ["no-handler", true]);
});

test("a plain handler sets a reply address and reads its delivery count", async () => {
  const deliver = (Event) =>
    new TestHost(handler({ Event })).deliver("Event", { sessionId: "s", replyTo: "theirs", deliveryCount: 3 });
  const { published } = await deliver((message) => {
    publish({ entity: "q", eventType: "T", replyTo: "mine", json: context.deliveryCount() });
    publish({ ...message, entity: "q" });
    publish({ ...message, entity: "q", replyTo: { entity: "mine", sessionId: "other" } });
  });
  const addresses = published.map(({ replyTo, replyToSessionId }) => `${replyTo} ${replyToSessionId}`);
  assert.deepEqual([published[0].json(), addresses], [3, ["mine s", "undefined undefined", "mine other"]]);
  for (const [fields, expected] of [
    [{ replyTo: "$caller" }, /cannot be \$caller/],
    [{ replyTo: "q".repeat(261) }, /a reply-to address must/],
    [{ replyTo: { entity: "q", sessionId: " " } }, /a reply-to session id must/],
    [{ properties: { SpragWorkflow: 1 } }, /reserved/],
  ]) {
    assert.match((await deliver(() => publish({ entity: "q", eventType: "T", ...fields }))).text, expected);
  }
});

test("each try gets a copy of the arguments as they were when the step was opened", async () => {
  const { host, flow } = await start((w) => {
    const payment = { at: now, tags: new Set(["x"]), cents: 0 };
    const pay = (key, own) => {
      own.cents += 1;
      return context.attempt() === 1 ? transient("busy") : [own.cents, own.at.getUTCFullYear(), own.tags.has("x")];
    };
    return Promise.all([10, 20].map((cents) => w.step("pay", pay, { args: [Object.assign(payment, { cents })] })));
  });
  await host.advance(1000);
  assert.deepEqual(flow().output.flat(), [11, 2030, true, 21, 2030, true]);
});

test("a step gets its arguments with their types and their order", async () => {
  const plain = { b: 1, a: [2] };
  for (const create of [() => plain, () => [new Map([[1, now]]), 2n ** 70n, -0, undefined], () => Buffer.from("a")]) {
    let received;
    await start((w) => w.step("it", (key, value) => void (received = value), { args: [create()] }));
    assert.deepEqual([received, Object.keys(received)], [create(), Object.keys(create())]);
    assert.notEqual(received, plain);
  }
});

test("a replay compares arguments and keys, but not the order of members", async () => {
  const replay = (...values) => start((w) => w.step("pay", () => 1, { args: [values.shift()] }));
  const ordered = { a: new Set([1, 2]), b: new Map(Object.entries({ x: 1, y: 2 })) };
  const reversed = { b: new Map([...ordered.b].reverse()), a: new Set([2, 1]) };
  assert.equal((await replay(ordered, reversed)).flow().output, 1);
  assert.equal(
    (await replay({ b: [1], 10: "x", 9: null }, { 9: null, 10: "x", a: undefined, b: [1n] })).flow().output,
    1,
  );
  for (const create of [(a, b) => [a, b], (a) => new Date(a), (a) => new Error(`${a}`)]) {
    assert.equal((await replay(create(1, 2), create(2, 1))).started.kind, "nondeterministic");
  }

  let id = 0;
  const { send } = await start((w) => w.receive("A", { key: { id: id++ } }));
  assert.equal((await send("A", { id: 0 })).kind, "nondeterministic");
});

test("arguments and keys without a stable form are refused", async () => {
  const cycle = [];
  cycle.push(cycle);
  const step = (args) => (w) => w.step("it", () => {}, { args });
  for (const [mistake, expected] of [
    [step("a"), /args must be an array/],
    [step([{ pay() {} }]), /args\[0\].pay must be a JSON value/],
    [step([NaN]), /args\[0\] contains NaN/],
    [step([cycle]), /contains itself/],
    [(w) => step([w.sleep(1)])(w), /await it first/],
    [(w) => w.receive("A", { key: "legal" }), /key must be an object/],
    [(w) => w.receive("A", { key: { order: { id: undefined } } }), /key.order.id must be a JSON value/],
  ]) {
    assert.match((await start(mistake)).started.text, expected);
  }
});

test("a caught failure has its text and its JSON members", async () => {
  const declined = (members) => Object.assign(failed("declined", '{"code":51}'), members, { details: { code: 51 } });
  const inspect = ({ kind, message, details, large, bytes }) => ({ kind, message, details, large, bytes });
  const unfit = declined({ large: "x".repeat(16_384), bytes: new Uint8Array(1) });
  const { flow, started } = await start(
    (w) => Promise.all([w.step("pay", fail(unfit)).catch(inspect), w.call("q", { type: "T" }).catch(inspect)]),
    { call: () => declined() },
  );
  assert.deepEqual(flow().output, Array(2).fill({ kind: "declined", message: '{"code":51}', details: { code: 51 } }));
  assert.match(started.logs.map(({ text }) => text).join(), /member large: .*16384 bytes.*member bytes: /);
});

test("only the message that cannot be read is blamed", async () => {
  const readText = (signal) => {
    try {
      return signal.text();
    } catch (cause) {
      throw Object.assign(deadLetter("not-text"), { cause });
    }
  };
  const both = (w) => Promise.all([w.receive("A"), w.receive("B")]);
  for (const [run, phase, deadLetters] of [
    [async (w) => (await both(w)).map(readText), "running", ["A"]],
    [async (w) => [await w.receive("A"), await w.receive("B")].map((signal) => signal.json()), "failed", []],
    [(w, message) => both(w).then(() => message.json()), "failed", []],
  ]) {
    const { host, send, flow } = await start(run);
    await host.deliver("A", { sessionId: "s", body: Uint8Array.of(0xff) });
    await send("B", 2);
    assert.deepEqual([flow().phase, flow().deadLetters.map(({ eventType }) => eventType)], [phase, deadLetters]);
  }
});

test("a failure in a join of all parts can be resubmitted or cancelled", async () => {
  for (const [act, output] of [
    [({ flow }) => flow().resubmit(), ["paid", "packed"]],
    [({ send }) => send(CANCEL_WORKFLOW), "refunded"],
  ]) {
    let payment = failed("declined", "no funds");
    const fixture = await start(async (w) => {
      const parts = [w.step("pay", () => payment), w.step("pack", () => "packed")];
      await Promise.allSettled(parts);
      return Promise.all(parts).catch((error) => (error instanceof Cancelled ? "refunded" : error));
    });
    assert.equal(fixture.started.text, "step pay: no funds");
    payment = "paid";
    await act(fixture);
    assert.deepEqual(fixture.flow().output, output);
  }
});

test("a resubmission tries a step again whose failure the function has wrapped in another error", async () => {
  for (const wrap of [
    (cause) => new Error("no order", { cause }),
    (cause) => new AggregateError([cause], "no order"),
    (cause) => new Error("no order", { cause: new AggregateError([new Error("unpaid", { cause })], "no order") }),
  ]) {
    let payment = failed("declined", "no funds");
    const { started, flow } = await start(async (w) => {
      const [paid] = await Promise.allSettled([w.step("pay", () => payment), w.step("pack", () => "packed")]);
      if (paid.reason) throw wrap(paid.reason);
      return paid.value;
    });
    assert.match(started.text, /^step pay: \w+: no order/);
    payment = "paid";
    await flow().resubmit();
    assert.equal(flow().output, "paid");
  }
});

test("a resubmission leaves a tolerated failure alone that has the same text", async () => {
  let payment = failed("declined", "no funds");
  const { host, flow } = await start(async (w) => {
    // The sleep ends last, so the journal has both failures.
    const parts = [w.step("tip", () => payment), w.step("pay", () => payment), w.sleep(1000)];
    const [tipped, paid] = await Promise.allSettled(parts);
    if (paid.reason) throw paid.reason;
    return [tipped.status, paid.value];
  });
  await host.advance(1000);
  payment = "paid";
  await flow().resubmit();
  assert.deepEqual(flow().output, ["rejected", "paid"]);
});

const triedNames = (flow) => flow().tries.map(({ name }) => name);

test("a wait over a pool of steps runs each once, also with a sleep between its rounds", async () => {
  for (const wrap of [(step) => step, async (step) => await step]) {
    const { host, flow } = await start(async (w) => {
      const pool = new Map(["a", "b", "c"].map((name) => [name, wrap(w.step(name, () => name))]));
      while (pool.size > 0) {
        pool.delete(await w.wait(pool.values()));
        await w.sleep(10);
      }
    });
    await host.advance(30);
    assert.deepEqual([flow().phase, triedNames(flow)], ["completed", ["a", "b", "c"]]);
  }
});

test("a resubmission repeats the failed steps of a join, and not the one that succeeded beside them", async () => {
  let isRepaired = false;
  const code = (name) => () => (isRepaired || name === "c" ? name : failed("declined"));
  const { flow } = await start((w) => Promise.all(["a", "b", "c"].map((name) => w.step(name, code(name)))));
  isRepaired = true;
  await flow().resubmit();
  assert.deepEqual([flow().output.join(""), triedNames(flow).join("")], ["abc", "abcab"]);
});

test("a library's permanent 4xx ends a step, and its other errors are retried", async () => {
  const create = (members) => Object.assign(new Error("refused by https://api.test/secret"), members);
  const run = (members) => (w) =>
    w
      .step("ask", fail(create(members)), { maxAttempts: 2 })
      .catch(({ kind, message, details }) => [kind, message, details]);
  const permanent = [
    [
      { status: 400, code: "context_length_exceeded" },
      { status: 400, code: "context_length_exceeded" },
    ],
    [{ statusCode: 402, headers: {} }, { status: 402 }],
    [{ lastError: create({ statusCode: 403, isRetryable: false }) }, { status: 403 }],
    [{ cause: create({ response: { status: 422 } }) }, { status: 422 }],
  ];
  for (const [members, details] of permanent) {
    const { flow } = await start(run(members));
    assert.deepEqual(flow().output, ["http-status", `HTTP status ${details.status}: refused by api.test`, details]);
  }
  const retried = [
    ...[200, 401, 408, 409, 425, 429, 500].map((status) => [{ status }, 1000]),
    [{ name: "ThrottlingException", $metadata: { httpStatusCode: 400 } }, 1000],
    [{ statusCode: 400, headers: { "stripe-should-retry": "true" } }, 1000],
    [{ status: 403, headers: new Headers({ "retry-after": "7" }) }, 7000],
    [{ statusCode: 429, responseHeaders: { "retry-after": "9" } }, 9000],
  ];
  for (const [members, delay] of retried) {
    const { host, flow } = await start(run(members));
    await host.advance(10_000);
    assert.deepEqual([flow().output[0], flow().tries[1].at - now], ["gave-up", delay], JSON.stringify(members));
  }
});

test("only a step reports progress, and its limits must be positive", async () => {
  const { flow } = await start((w) => w.step("write", () => ["a", "ab"].forEach((text) => w.reportProgress(text))));
  assert.deepEqual(flow().tries[0].progress, ["a", "ab"]);
  assert.equal((await start((w) => w.reportProgress(1))).started.kind, "needs-step");
  const large = await start((w) => w.step("write", () => w.reportProgress("x".repeat(64 << 10))).catch(kindOf));
  assert.equal(large.flow().output, "output-limit");
  for (const options of [{ timeout: 0 }, { maxAttempts: 0 }, { maxAttempts: 1.5 }]) {
    const { started } = await start((w) => w.step("ask", () => 1, options));
    assert.match(started.text, /must be (greater than zero|an integer)/);
  }
});
