// What a workflow awaits, on the test host. `run` copies this into a project of edition 2026.

import assert from "node:assert/strict";
import { test } from "node:test";

import { failed, handler } from "./sprag/index.js";
import { TestHost } from "./sprag/testing/index.js";
import { workflow } from "./sprag/workflow.js";
import { cases, queues } from "./test_attention_cases.js";
import { cases as backlogCases } from "./test_backlog_cases.js";

async function play(run, events) {
  const host = new TestHost(handler({ Flow: workflow({ receives: ["A", "B"] }, run) }));
  for (const event of [["Flow"], ...events]) {
    if (typeof event === "number") await host.advance(event);
    else await host.deliver(event[0], { json: event[1] });
  }
  return host.workflow("Flow");
}

test("the shared cases, on concurrent hosts", { concurrency: true }, async (t) => {
  const check = async ({ run, events, result, phase = "completed" }) => {
    const flow = await play(run, events);
    assert.deepEqual([flow.phase, flow.output], [phase, result], flow.error?.text);
  };
  // Node.js does not show what a `for await` over an array waits for.
  const visible = Object.entries({ ...cases, ...backlogCases }).filter(([name]) => !name.endsWith(": for await"));
  await Promise.all(visible.map(([name, it]) => t.test(name, () => check(it))));
});

test("a loser sends no further call until it is awaited again", async () => {
  const run = async (w) => {
    const escalation = w.sleep(200).then(() => w.call("q", { type: "Escalate" }));
    await Promise.race([escalation, w.sleep(100)]);
    await w.receive("A");
    await escalation;
  };
  assert.equal((await play(run, [1000])).calls.length, 0);
  assert.equal((await play(run, [1000, ["A"]])).calls.length, 1);
});

for (const name of ["awaiting worker", "task outside the executor", "release in finally"]) {
  test(`a pool gets each caught failure before the results of its other steps: ${name}`, async () => {
    const run = async (w) => {
      const enqueue = queues[name](2);
      const order = [];
      const job = (id) => w.step(`${id}`, () => (id % 2 ? failed("no") : id)).finally(() => order.push(id));
      await Promise.allSettled([1, 2, 3, 4, 5, 6].map((id) => enqueue(() => job(id))));
      return order;
    };
    assert.deepEqual((await play(run, [])).output, [1, 2, 3, 4, 5, 6]);
  });

  test(`a failed join over a pool begins no step beside the compensation: ${name}`, async () => {
    const run = async (w) => {
      const enqueue = queues[name](2);
      const step = (id) => w.step(id, () => (id === "ship" ? failed("no") : id));
      const jobs = [() => step("ship"), () => step("reserve").then(() => step("charge")), () => step("pack")];
      await Promise.all(jobs.map((job) => enqueue(job))).catch(() => step("release"));
    };
    const { phase, tries } = await play(run, []);
    assert.deepEqual([phase, ...tries.map((it) => it.name)], ["completed", "ship", "reserve", "release"]);
  });
}

test("the losers of a long loop stay within the limit of open operations, and an old one still works", async () => {
  const run = async (w) => {
    const losers = [];
    for (let round = 0; round < 1100; round++) {
      losers.push(w.receive("A").then((signal) => signal.json()));
      await Promise.race([losers[round], w.sleep(0)]);
      await new Promise((resolve) => [0, 60_000].forEach((delay) => w.sleep(delay).then(() => resolve())));
    }
    return losers[0];
  };
  assert.equal((await play(run, [["A", 7]])).output, 7);
});

test("a workflow fails with its signal kept if no preview shows which loser it waits for", async () => {
  const run = async (w) => {
    let finish;
    const finished = new Promise((resolve) => (finish = resolve));
    const check = async (type) => (await w.receive(type)) && (await w.step(type, () => ({ ok: true }))).ok;
    await Promise.race([check("A"), check("B").then((ok) => ok && finish()), w.sleep(10)]);
    await finished;
  };
  const flow = await play(run, [10, ["A", 1]]);
  assert.deepEqual([flow.phase, flow.tries], ["failed", []]);
  assert.match(flow.error.text, /await the loser's own promise/);
});
