// The workflow suite's handler in JavaScript. ../README.md specifies its types and nodes.

import * as http from "./sprag/http.js";
import {
  Failure,
  Message,
  context,
  deadLetter,
  discard,
  failed,
  handler,
  publish,
  reply,
  transient,
} from "./sprag/index.js";
import * as state from "./sprag/state.js";
import { Cancelled, workflow, workflowProgress } from "./sprag/workflow.js";

/** @import { WorkflowContext, WorkflowFunction } from "./sprag/workflow.js" */

/**
 * @typedef {Record<string, any>} Node
 *
 * @typedef {object} Scope
 * @property {WorkflowContext} w
 * @property {number} began
 * @property {Promise<never>[]} races Each rejects when a race around the node is decided.
 */

export const { describe, handle } = handler({
  Script: workflow({ receives: ["Go", "Stop", "Item"] }, runScript),
  Other: workflow({ receives: ["Item"] }, runScript),

  Progress() {
    const progress = workflowProgress("Script");
    if (!progress) return void reply({ eventType: "Reply", json: null });
    const { phase, status = null, output = null, error, waitingFor } = progress;
    reply({ eventType: "Reply", json: { phase, status, output, error: error?.kind ?? null, waitingFor } });
  },

  Plain(message) {
    const command = message.json();
    if ("fail" in command) throw failed(command.fail);
    if ("discard" in command) return discard(command.discard);
    if ("deadLetter" in command) throw deadLetter(command.deadLetter);
    if ("transientUntil" in command) {
      const count = context.deliveryCount();
      if (count < command.transientUntil) throw transient(`delivery ${count}`);
      reply({ eventType: "Reply", json: count });
    } else if ("ask" in command) {
      publish({
        entity: "work",
        eventType: "Plain",
        sessionId: "asked",
        replyTo: command.ask,
        json: { value: "pong" },
      });
    } else {
      reply({ eventType: "Reply", json: command.value ?? null });
    }
  },
});

/** @type {WorkflowFunction} */
function runScript(w, message) {
  return evaluate({ w, began: Date.now(), races: [] }, message.json());
}

/** @type {(scope: Scope, node: Node) => Promise<unknown>} */
async function evaluate(scope, node) {
  const { w } = scope;
  if ("step" in node) {
    const { giveUpAfter, cancellable } = node;
    return wait(
      scope,
      w.step(node.step, (key) => runActions(node, key), { giveUpAfter, cancellable }),
    );
  }
  if ("sleep" in node) return wait(scope, w.sleep(node.sleep));
  if ("receive" in node) return wait(scope, w.receive(node.receive, { timeout: node.timeout }));
  if ("call" in node) return wait(scope, openCall(scope, node));
  if ("later" in node) {
    const call = openCall(scope, node.later);
    await evaluate(scope, node.after);
    return wait(scope, call);
  }
  if ("seq" in node) return evaluateInOrder(scope, node.seq);
  if ("all" in node) return Promise.all(node.all.map((/** @type {Node} */ child) => evaluate(scope, child)));
  if ("race" in node) return race(scope, node.race);
  if ("repeat" in node) return repeat(scope, node.repeat, node.do);
  if ("try" in node) return evaluate(scope, node.try).catch((error) => recover(scope, error, node));
  if ("status" in node) return w.setStatus(node.status) ?? null;
  if ("elapsed" in node) return Date.now() - scope.began;
  if ("random" in node) return checkRandom(scope);
  if ("keys" in node) return countKeys(scope, node.keys);
  if ("mistake" in node) return makeMistake(scope, node.mistake);
  if ("outside" in node) return useOutsideStep(node.outside);
  if ("throw" in node) throw failed(node.throw);
  if ("discard" in node) return discard(node.discard);
  if ("restart" in node) return w.restart(node.restart);
  throw failed("bad-node", `unknown node ${JSON.stringify(node)}`);
}

/** @type {(scope: Scope, node: Node) => Promise<unknown>} */
function openCall({ w }, { call, type, session, json, cancellable }) {
  return w.call(call, { type, session, json, cancellable });
}

/**
 * An async function cannot be cancelled, so each operation races against the decisions of the races around it.
 * @type {(scope: Scope, operation: Promise<unknown>) => Promise<unknown>}
 */
async function wait({ races }, operation) {
  const value = await (races.length === 0 ? operation : Promise.race([operation, ...races]));
  if (value instanceof Message) return value.payload().length === 0 ? null : value.json();
  return value ?? null;
}

/** @type {(scope: Scope, nodes: Node[]) => Promise<unknown>} */
async function evaluateInOrder(scope, nodes) {
  const values = [];
  for (const node of nodes) {
    const value = await evaluate(scope, node);
    if ("discard" in node || "restart" in node) return value;
    values.push(value);
  }
  return values;
}

/** @type {(scope: Scope, count: number, node: Node) => Promise<unknown>} */
async function repeat(scope, count, node) {
  let value = null;
  for (let round = 0; round < count; round++) value = await evaluate(scope, node);
  return value;
}

/** @type {(scope: Scope, nodes: Node[]) => Promise<unknown>} */
async function race(scope, nodes) {
  let stopLosers = () => {};
  /** @type {Promise<never>} */
  const decided = new Promise((_, reject) => (stopLosers = () => reject(new Error("the race is decided"))));
  const branches = nodes.map((node) => evaluate({ ...scope, races: [...scope.races, decided] }, node));
  try {
    return await Promise.race(branches);
  } finally {
    stopLosers();
    // The losers abandon their operations before the next node opens one.
    await Promise.allSettled([decided, ...branches]);
  }
}

/** @type {(scope: Scope, error: unknown, node: Node) => Promise<unknown>} */
async function recover(scope, error, node) {
  const kind = error instanceof Cancelled ? "cancelled" : error instanceof Failure && error.kind;
  if (!kind) throw error;
  const then = await evaluate(scope, node.catch);
  if (node.rethrow) throw error;
  return { error: kind, then };
}

/** @type {(scope: Scope, count: number) => Promise<number>} */
async function countKeys(scope, count) {
  const keys = new Set();
  for (let round = 0; round < count; round++) {
    const step = scope.w.step("key", (key) => key);
    keys.add(await wait(scope, step));
  }
  return keys.size;
}

/** @type {(scope: Scope, mistake: string) => Promise<unknown>} */
async function makeMistake({ w }, mistake) {
  if (mistake === "error") throw new Error("the script has a bug");
  if (mistake === "nested") return w.step("nested", () => w.sleep(1000));
  if (mistake === "result") return w.step("result", createCycle);
  if (mistake !== "variable") throw failed("bad-node", `unknown mistake ${mistake}`);
  let hasRun = false;
  await w.step("assign", () => void (hasRun = true));
  return hasRun ? w.sleep(1000) : w.step("unassigned", () => null);
}

/** @type {() => unknown[]} */
function createCycle() {
  /** @type {unknown[]} */
  const list = [];
  list.push(list);
  return list;
}

/** @type {(scope: Scope) => Promise<boolean>} */
async function checkRandom(scope) {
  const { w } = scope;
  await wait(scope, w.step("draw", Math.random));
  const values = [Math.random(), Date.now()];
  const recorded = await wait(
    scope,
    w.step("record", () => values),
  );
  await wait(scope, w.sleep(1000));
  return JSON.stringify(recorded) === JSON.stringify(values);
}

/** @type {(what: string) => null} */
function useOutsideStep(what) {
  if (what === "state") state.get("outside");
  else if (what === "session") state.session.get("outside");
  else if (what === "http") http.get("https://api.invalid/outside");
  else if (what === "publish") publish({ entity: "out", eventType: "Outside" });
  else throw failed("bad-node", `cannot use ${what} outside a step`);
  return null;
}

/** @type {(node: Node, key: string) => unknown} */
function runActions(node, key) {
  const { value = null } = node;
  if ("post" in node) {
    const { status } = http.post(node.post, { headers: { "Idempotency-Key": key } });
    if (status !== 200) throw transient(`HTTP status ${status}`);
  }
  if ("count" in node) state.setJson(node.count, (state.getJson(node.count) ?? 0) + 1);
  if ("sessionCount" in node) {
    state.session.setJson(node.sessionCount, (state.session.getJson(node.sessionCount) ?? 0) + 1);
  }
  if ("publish" in node) publish({ entity: "out", eventType: node.publish, json: value });
  if (context.attempt() <= (node.errors ?? 0)) throw new Error(`try ${context.attempt()} fails`);
  if ("fail" in node) throw failed(node.fail);
  return value;
}
