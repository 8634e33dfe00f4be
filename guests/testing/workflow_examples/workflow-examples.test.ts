// Runs and cancels the JavaScript and TypeScript workflows of the README and the manual. `run` copies this into a new
// project, and sets WORKFLOW_EXAMPLES to the output of extract.mjs.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { handler } from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { TimedOut, workflow, type WorkflowContext } from "./sprag/workflow.js";
import { cancelEverywhere, failAtFirst, request, type Ending, type Example } from "./test_driver.js";

const DIRECTORY = join(process.env.WORKFLOW_EXAMPLES!, "typescript");
const [SECOND, MINUTE, HOUR, DAY] = [1_000, 60_000, 3_600_000, 86_400_000];
const PARTS = ["flight", "hotel"];

interface Entry extends Example {
  /** Completes the example to a handler's module. By default, it is the body of a workflow. */
  toModule?(code: string): string;
  /** Its free names, in addition to those of `NAMES`. */
  names?: object;
}

const exporting = (members: string) => `export const { describe, handle } = handler({ ${members} });`;
const asBody = (code: string) =>
  exporting(`Flow: workflow({ receives: ["Accepted", "Declined", "Approved", "Refunded"] }, async (w) => {${code}})`);
const asIs = (code: string) => code;
const defining = (name: string) => (code: string) => code + exporting(`Flow: ${name}`);

/** Stubs that get only their key. */
const steps = (...names: string[]) => Object.fromEntries(names.map((it) => [it, (key: string) => request(it, key)]));
/** A stub that gets a subject and its key. */
const about = (verb: string) => (subject: string, key: string) => request(`${verb} ${subject}`, key);

const NAMES = {
  handler,
  workflow,
  TimedOut,
  order: { id: "o1" },
  ...steps("apologise", "charge", "credit", "debit", "notify", "pay", "pick"),
  ...steps("recall", "refund", "release", "ship", "transfer"),
};
const DRIZZLE = {
  eq: () => {},
  customers: {},
  deliveries: {},
  db: {
    select: () => ({ from: () => ({ where: () => [{ email: "c1", points: 1, webhookUrl: "https://c1.test/hook" }] }) }),
    insert: () => ({ values: () => {} }),
  },
};

/** Whether the effect remains after its undo, if any. An undo without its effect fails the test. */
function remains({ has }: Ending, effect: string, undo: string): boolean {
  assert.ok(has(effect) || !has(undo), `${undo} ran without ${effect}`);
  return has(effect) && !has(undo);
}

const EXAMPLES: Record<string, Entry> = {
  "README.several-steps-in-one-function": {
    toModule: exporting,
    type: "Payout",
    json: { customer: "c1", cents: 100 },
    names: {
      addToBalance(customer: string, cents: number) {
        state.setJson(customer, (state.getJson<number>(customer) ?? 0) + cents);
        failAtFirst(`add ${cents}`);
      },
      bank: { transfer: (_: unknown, key: string) => request("transfer", key) },
    },
    paths: [
      { events: ["Approved"], effects: ["transfer"], output: "transfer" },
      { events: ["Approved"], refused: "transfer", effects: [], fails: true },
      { events: [DAY], effects: [] },
    ],
    isBalanced: ({ has, stored }) => stored("c1") === (has("transfer") ? -100 : 0),
  },
  "handlers-environment.running-workflows": {
    names: { ship: about("ship") },
    toModule: (code) => `const process = { env: { REGIONS: "eu,us" } }; ${asBody(code)}`,
    paths: [{ effects: ["ship eu", "ship us"] }],
  },
  "handlers-handlers.typed-messages": {
    toModule: asIs,
    type: "PlaceOrder",
    paths: [{ events: ["Approved"], effects: [], output: { approvedBy: "legal" } }],
  },
  "handlers-javascript.deadlines-in-a-workflow": {
    toModule: defining("ship"),
    paths: [
      { events: ["Picked"], effects: [], output: "shipped" },
      { events: [HOUR], effects: [], output: "too late" },
    ],
  },
  "handlers-javascript.a-provider-s-sdk-in-a-step": {
    names: { generateText: async () => ({ text: failAtFirst("answer") }), model: {}, prompt: "", log: console },
    paths: [{ effects: [], output: "answer" }],
  },
  "handlers-moving-jobs.record-a-failure-before-a-retry": {
    toModule: defining("notify"),
    json: { id: 1 },
    names: DRIZZLE,
    paths: [
      { effects: ["hook"], output: "delivered" },
      { events: [SECOND, MINUTE, HOUR], slow: "hook", effects: ["hook"], output: "undeliverable" },
    ],
  },
  "handlers-outgoing-http.http-requests-from-handlers": {
    toModule: asIs,
    type: "PaymentRequested",
    json: { cents: 500 },
    paths: [{ effects: ["fraud-checks", "charges"] }],
    isBalanced: ({ has, phase }) => has("charges") === (phase === "completed"),
  },
  "handlers-services.when-a-job-fails": {
    paths: [{ effects: ["Charge"] }, { events: [MINUTE], effects: ["apologise", "Charge"] }],
  },
  "handlers-workflows.workflows": {
    toModule: asIs,
    type: "PlaceOrder",
    json: { item: "lamp" },
    paths: [
      { events: ["Approved"], effects: [], output: { confirmed: "lamp" } },
      { events: [HOUR], effects: [], output: { expired: "lamp" } },
    ],
    isBalanced: ({ output, stored }) => stored("lamp") === (output?.confirmed ? 1 : 0),
  },
  "handlers-workflows.steps": {
    names: { charge: (_: unknown, key: string) => request("charge", key) },
    paths: [{ effects: ["charge"] }],
  },
  "handlers-workflows.steps.2": {
    toModule: (code) => asBody(`${code} return prices;`),
    names: { carriers: ["a", "b"], quote: failAtFirst },
    paths: [{ effects: [], output: ["a", "b"] }],
  },
  "handlers-workflows.waiting": {
    paths: [
      { events: [DAY, "Declined", "Approved"], effects: ["Ship"] },
      { events: [DAY, MINUTE, "Approved"], refused: "Ship", effects: [], fails: true },
    ],
  },
  "handlers-workflows.waiting.2": {
    paths: [{ effects: ["pick", "ship"] }, { slow: "pick", effects: ["pick", "apologise", "ship"] }],
    isBalanced: ({ has, phase }) => phase === "cancelled" || has("ship"),
  },
  "handlers-workflows.compensation": {
    names: { book: about("book"), confirm: about("confirm"), cancel: about("cancel") },
    paths: [
      { effects: ["book flight", "book hotel", "confirm flight", "confirm hotel"] },
      { refused: "book flight", effects: ["book hotel", "cancel book hotel"], fails: true },
    ],
    isBalanced: (it) =>
      PARTS.every((part) => remains(it, `book ${part}`, `cancel book ${part}`) === (it.phase === "completed")),
  },
  "handlers-workflows.compensation.2": {
    paths: [{ effects: ["debit", "transfer", "notify"] }, { refused: "transfer", effects: ["debit"], fails: true }],
    isBalanced: (it) => remains(it, "debit", "credit") === it.has("transfer"),
  },
  "handlers-workflows.deadlines": {
    paths: [
      { effects: ["pick", "ship"] },
      { slow: "pick", effects: ["pick", "release", "apologise"] },
      { slow: "ship", effects: ["pick", "ship"] },
      { refused: "ship", effects: ["pick", "release"], fails: true },
    ],
    isBalanced: (it) => {
      const isShipped = it.phase === "completed" && !it.has("apologise");
      return remains(it, "pick", "release") === isShipped && remains(it, "ship", "recall") === isShipped;
    },
  },
  "handlers-workflows.long-steps": {
    toModule: asIs,
    type: "WriteReply",
    paths: [{ effects: [], output: "draft" }],
  },
  "reference-javascript-runtime.promises-in-workflows": {
    names: { ...steps("remind"), ship: (w: WorkflowContext) => w.call("shipping", { type: "Ship" }) },
    paths: [{ effects: ["Ship"] }, { events: [DAY], effects: ["remind", "Ship"] }],
  },
  "reference-javascript-runtime.unhandled-rejections": {
    names: steps("bookFlight", "bookHotel"),
    paths: [
      { effects: ["bookFlight", "bookHotel"], output: ["bookFlight", "bookHotel"] },
      { refused: "bookHotel", effects: ["bookFlight"], fails: true },
    ],
  },
  "reference-workflows.random-values": {
    toModule: (code) => asBody(`${code} return id;`),
    names: { nanoid: () => failAtFirst("id") },
    paths: [{ effects: [], output: "id" }],
  },
  "upgrade.shield-each-compensation": {
    paths: [{ events: ["Refunded"], effects: ["refund"] }],
    isBalanced: ({ has, received }) => has("refund") && received("Refunded"),
  },
};

test("every workflow example has an entry", () => {
  assert.deepEqual(readdirSync(DIRECTORY).sort(), Object.keys(EXAMPLES).sort());
});

for (const [name, { toModule = asBody, names, ...example }] of Object.entries(EXAMPLES)) {
  test(name, async (t) => {
    // Some examples log their errors, and the host warns about steps that follow a cancellation.
    for (const method of ["log", "warn"] as const) t.mock.method(console, method, () => {});
    Object.assign(globalThis, NAMES, names);
    // Only the SDK is imported. Other imported names are stubs.
    const code = readFileSync(join(DIRECTORY, name), "utf8").replace(/^import .* from '(?!\.\/sprag\/).*\n/gm, "");
    writeFileSync(`${name}.ts`, toModule(code));
    t.diagnostic(`cancelled at ${await cancelEverywhere(await import(`./${name}.ts`), example)} points`);
  });
}
