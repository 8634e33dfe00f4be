// Runs the examples of docs/handlers/workflows.md. `run` copies this and that page into a TypeScript project.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";

import { failed, handler } from "./sprag/index.js";
import { TestHost } from "./sprag/testing/index.js";
import { CANCEL_WORKFLOW, workflow } from "./sprag/workflow.js";

const BLOCKS = [...readFileSync("workflows.md", "utf8").matchAll(/^```typescript\n(.*?)^```/gms)].map(
  ([, code]) => code,
);
const STEPS = ["apologise", "book", "charge", "confirm", "pick", "release", "ship", "undo"];

/** Imports the first example that contains the text, as the module that `wrap` makes of it. */
function importExample(text: string, wrap: (code: string) => string): Promise<any> {
  const index = BLOCKS.findIndex((code) => code.includes(text));
  assert.notEqual(index, -1, `no example contains ${text}`);
  writeFileSync(`example-${index}.ts`, wrap(BLOCKS[index]));
  return import(`./example-${index}.ts`);
}

/** Starts a workflow whose body is that example. Its steps succeed, unless `steps` has their code. */
async function start(text: string, steps: Record<string, (...values: string[]) => unknown> = {}): Promise<TestHost> {
  const { create } = await importExample(
    text,
    (code) => `import { TimedOut } from "./sprag/workflow.js";
      export const create = ({ ${STEPS.map((name) => `${name} = () => {}`)} }) => async (w) => { ${code} };`,
  );
  const host = new TestHost(handler({ Flow: workflow({ receives: ["Approved"] }, create(steps)) }));
  await host.deliver("Flow", { sessionId: "s" });
  return host;
}

function phaseAndSteps(host: TestHost): [string, string[]] {
  const { phase, tries } = host.workflow("Flow", "s");
  return [phase, [...new Set(tries.map(({ name }) => name))]];
}

test("an order is confirmed by its approval, and expires without one", async () => {
  const host = new TestHost(await importExample("PlaceOrder", (code) => code));
  for (const sessionId of ["o1", "o2"]) await host.deliver("PlaceOrder", { sessionId, json: { item: "lamp" } });
  await host.deliver("Approved", { sessionId: "o1" });
  await host.advance(3_600_000);
  assert.deepEqual(host.workflow("PlaceOrder", "o1").output, { confirmed: "lamp" });
  assert.deepEqual(host.workflow("PlaceOrder", "o2").output, { expired: "lamp" });
  assert.equal(host.state.getJson("lamp"), 1);
});

test("work continues beside a wait", async () => {
  let isPicked = false;
  const host = await start("w.wait(", { pick: () => assert.ok(isPicked) });
  await host.advance(60_000);
  isPicked = true;
  await host.advance(30_000);
  assert.deepEqual(phaseAndSteps(host), ["completed", ["pick", "apologise", "ship"]]);
});

test("a failed booking undoes the one that was running, which is not confirmed", async () => {
  const book = (part: string) => {
    if (part === "flight") throw failed("sold-out");
  };
  const host = await start("booked.push", { book });
  assert.deepEqual(phaseAndSteps(host), ["failed", ["book flight", "book hotel", "undo hotel"]]);
});

test("a deadline releases the order before the apology", async () => {
  const host = await start("TimedOut", { pick: () => assert.fail("the warehouse is closed") });
  await host.advance(60_000);
  assert.deepEqual(phaseAndSteps(host), ["completed", ["pick", "release", "apologise"]]);
});

test("a cancelled job behind a lock charges nothing", async () => {
  const host = await start("locked");
  await host.deliver(CANCEL_WORKFLOW, { sessionId: "s" });
  assert.deepEqual(phaseAndSteps(host), ["cancelled", []]);
});
