// The workflow suite's handler in JavaScript. ../README.md specifies its types and nodes.

import * as config from "./sprag/config.js";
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
import { Cancelled, TimedOut, workflow, workflowProgress } from "./sprag/workflow.js";

/** @import { WorkflowContext, WorkflowFunction } from "./sprag/workflow.js" */

/**
 * @typedef {Record<string, any>} Node
 *
 * @typedef {(job: () => Promise<unknown>) => Promise<unknown>} Lock
 *
 * @typedef {object} Scope
 * @property {WorkflowContext} w
 * @property {Scope} [outer] The one around a `scope` node.
 * @property {number} began
 * @property {Map<string, Promise<unknown>>} opened The operations of `open` nodes, and the branches of `spawn` nodes.
 * @property {Map<string, Lock>} locks
 * @property {Node[]} undoList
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
  return evaluate({ w, began: Date.now(), opened: new Map(), locks: new Map(), undoList: [] }, message.json());
}

/** @type {(scope: Scope, node: Node) => Promise<unknown>} */
async function evaluate(scope, node) {
  const { w } = scope;
  if ("step" in node || "sleep" in node || "call" in node) return wait(open(scope, node));
  if ("receive" in node) return wait(open(scope, node), node.member);
  if ("parseLater" in node) return parseLater(scope, node.parseLater);
  if ("open" in node) {
    scope.opened.set(node.as, open(scope, node.open));
    return null;
  }
  if ("await" in node) return wait(findOpened(scope, node.await));
  if ("later" in node) {
    const call = open(scope, node.later);
    await evaluate(scope, node.after);
    return wait(call);
  }
  if ("seq" in node) return evaluateInOrder(scope, node.seq);
  if ("all" in node) return Promise.all(node.all.map((/** @type {Node} */ child) => evaluate(scope, child)));
  if ("race" in node) return race(scope, node);
  if ("settle" in node) return settle(scope, node.settle);
  if ("set" in node) return payEach(scope, node.set);
  if ("repeat" in node) return repeat(scope, node.repeat, node.do);
  if ("finally" in node) return evaluateWithFinally(scope, node);
  if ("try" in node) return evaluate(scope, node.try).catch((error) => recover(scope, error, node));
  if ("status" in node) return w.setStatus(node.status) ?? null;
  if ("elapsed" in node) return Date.now() - scope.began;
  if ("random" in node) return checkRandom(scope);
  if ("ids" in node) return checkIds(scope, node.ids);
  if ("setting" in node) return readSetting(node.setting);
  if ("keys" in node) return countKeys(scope, node.keys);
  if ("mistake" in node) return makeMistake(scope, node.mistake);
  if ("outside" in node) return useOutsideStep(node.outside);
  if ("throw" in node) throw failed(node.throw);
  if ("discard" in node) return discard(node.discard);
  if ("restart" in node) return w.restart(node.restart);
  return evaluateBranching(scope, node);
}

/**
 * The nodes for scopes, branches, locks and the undo list.
 * @type {(scope: Scope, node: Node) => unknown}
 */
function evaluateBranching(scope, node) {
  const { w, opened, locks, undoList } = scope;
  const { timeout, cancellable } = node;
  if ("scope" in node)
    return w.scope((w) => evaluate({ ...scope, w, outer: scope }, node.scope), { timeout, cancellable });
  if ("outer" in node && scope.outer) return evaluate(scope.outer, node.outer);
  if ("spawn" in node) {
    opened.set(node.as, evaluate(scope, node.spawn));
    return null;
  }
  if ("wait" in node) {
    const branches = node.wait.map((/** @type {string} */ name) => findOpened(scope, name));
    return wait(w.wait(branches, { timeout }));
  }
  if ("lock" in node) {
    const lock = locks.get(node.lock) ?? createLock(node.style, node.size ?? 1);
    locks.set(node.lock, lock);
    return lock(() => evaluate(scope, node.do));
  }
  if ("push" in node) {
    undoList.push(node.push);
    return null;
  }
  if ("undo" in node) return evaluateUndoList(scope);
  if ("dropUndos" in node) return w.dropUndos() ?? null;
  throw failed("bad-node", `unknown node ${JSON.stringify(node)}`);
}

/** @type {(scope: Scope, name: string) => Promise<unknown>} */
function findOpened({ opened }, name) {
  const promise = opened.get(name);
  if (!promise) throw failed("bad-node", `no operation is open as ${name}`);
  return promise;
}

/** @type {(scope: Scope, node: Node) => Promise<unknown>} */
async function evaluateWithFinally(scope, node) {
  try {
    return await evaluate(scope, node.try);
  } finally {
    await evaluate(scope, node.finally);
  }
}

/** @type {(scope: Scope) => Promise<unknown[]>} */
async function evaluateUndoList(scope) {
  const values = [];
  for (let node = scope.undoList.pop(); node; node = scope.undoList.pop()) values.push(await evaluate(scope, node));
  return values;
}

/** @type {(style: string, size: number) => Lock} */
function createLock(style, size) {
  if (style === "chain") return createChain();
  if (style === "queue") return createSemaphore(size, "push", "shift");
  if (style === "reversed") return createSemaphore(size, "unshift", "pop");
  if (style === "jobs") return createPool(size);
  throw failed("bad-node", `unknown lock style ${style}`);
}

/** @type {() => Lock} */
function createChain() {
  /** @type {Promise<unknown>} */
  let last = Promise.resolve();
  return (job) => {
    const result = last.then(job);
    last = result.catch(() => {});
    return result;
  };
}

/** @type {(size: number, add: "push" | "unshift", take: "shift" | "pop") => Lock} */
function createSemaphore(size, add, take) {
  /** @type {((value?: unknown) => void)[]} */
  const waiters = [];
  let free = size;
  return async (job) => {
    if (free > 0) free--;
    else await new Promise((resolve) => waiters[add](resolve));
    try {
      return await job();
    } finally {
      const next = waiters[take]();
      if (next) next();
      else free++;
    }
  };
}

/** @type {(size: number) => Lock} */
function createPool(size) {
  /** @type {(() => Promise<void>)[]} */
  const jobs = [];
  let workers = 0;
  async function work() {
    workers++;
    for (let job = jobs.shift(); job; job = jobs.shift()) await job();
    workers--;
  }
  return (job) =>
    new Promise((resolve, reject) => {
      jobs.push(() => job().then(resolve, reject));
      if (workers < size) work();
    });
}

/** @type {(scope: Scope, node: Node) => Promise<unknown>} */
function open({ w, undoList }, node) {
  const { giveUpAfter, maxAttempts, cancellable, args, timeout, type, session, json } = node;
  /** @type {(key: string, result: unknown) => unknown} */
  const runUndo = (key, result) => runActions(node.undo, key, node.undo.length ? undoList.length : (result ?? null));
  const undo = node.undo && runUndo;
  if ("step" in node) {
    /** @type {(key: string, ...values: unknown[]) => unknown} */
    const code = (key, ...values) => {
      if ("push" in node) undoList.push(node.push);
      if ("progress" in node) w.reportProgress(node.progress);
      return runActions(node, key, node.length ? undoList.length : (node.value ?? (args ? values : null)));
    };
    return w.step(node.step, code, { giveUpAfter, timeout, maxAttempts, cancellable, args, undo });
  }
  if ("sleep" in node) return w.sleep(node.sleep, { cancellable });
  if ("receive" in node) return w.receive(node.receive, { timeout, key: node.key, cancellable });
  return w.call(node.call, { type, session, json, cancellable, args, undo });
}

/** @type {(operation: Promise<unknown>, member?: string) => Promise<unknown>} */
async function wait(operation, member) {
  const value = await operation;
  if (!(value instanceof Message)) return value ?? null;
  const body = parse(value);
  if (member !== undefined && body?.[member] === undefined) throw new TypeError(`the signal has no ${member}`);
  return body;
}

/** @type {(signal: Message) => any} */
function parse(signal) {
  return signal.payload().length === 0 ? null : signal.json();
}

/** @type {(scope: Scope, types: string[]) => Promise<unknown>} */
async function parseLater(scope, types) {
  const signals = await Promise.all(types.map((type) => scope.w.receive(type)));
  return signals.map(parse);
}

/** @type {(scope: Scope, nodes: Node[]) => Promise<unknown>} */
async function settle(scope, nodes) {
  const parts = nodes.map((node) => evaluate(scope, node));
  await Promise.allSettled(parts);
  return Promise.all(parts);
}

/** @type {(scope: Scope, texts: string[]) => Promise<null>} */
async function payEach(scope, texts) {
  await scope.w.step("prepare", () => new Map(texts.entries()).size);
  const members = [...new Set(texts)];
  for (const [index, count] of members.entries()) {
    if (index === Math.floor(members.length / 2)) await evaluate(scope, { sleep: 1000 });
    await evaluate(scope, { step: "pay", count });
  }
  return null;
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

/** @type {(scope: Scope, node: Node) => Promise<unknown>} */
function race(scope, node) {
  const branches = node.race.map((/** @type {Node} */ part) => evaluate(scope, part));
  return node.any ? Promise.any(branches) : Promise.race(branches);
}

/** @type {(scope: Scope, error: unknown, node: Node) => Promise<unknown>} */
async function recover(scope, error, node) {
  const kind = error instanceof Cancelled ? "cancelled" : error instanceof Failure && error.kind;
  if (!kind || (node.only && !(error instanceof (node.only === "cancelled" ? Cancelled : TimedOut)))) throw error;
  const then = await evaluate(scope, node.catch);
  if (node.rethrow) throw error;
  if (!node.inspect) return { error: kind, then };
  const { message, details = null } = /** @type {Failure} */ (error);
  return { error: kind, then, text: error instanceof Cancelled ? error.reason : message, details };
}

/** @type {(scope: Scope, count: number) => Promise<number>} */
async function countKeys(scope, count) {
  const keys = new Set();
  for (let round = 0; round < count; round++) keys.add(await scope.w.step("key", (key) => key));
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
async function checkRandom({ w }) {
  await w.step("draw", Math.random);
  const values = [Math.random(), Date.now()];
  const recorded = await w.step("record", () => values);
  await w.sleep(1000);
  return JSON.stringify(recorded) === JSON.stringify(values);
}

/** @type {(scope: Scope, count: number) => Promise<boolean>} */
async function checkIds({ w }, count) {
  const draw = () => [Math.random(), crypto.randomUUID()];
  const own = draw();
  const steps = Array.from({ length: count }, () => w.step("id", () => [...draw(), drawBytes()]));
  const ids = [own, ...(await Promise.all(steps)), draw()].flat();
  return new Set(ids).size === ids.length;
}

function drawBytes() {
  return crypto.getRandomValues(new Uint8Array(16)).join();
}

/** @type {(source: string) => string | null} */
function readSetting(source) {
  if (source === "config") return config.get("regions") ?? null;
  return (source === "all" ? { ...process.env } : process.env).REGIONS ?? null;
}

/** @type {(what: string) => null} */
function useOutsideStep(what) {
  if (what === "state") state.get("outside");
  else if (what === "session") state.session.get("outside");
  else if (what === "http") http.get("https://api.invalid/outside");
  else if (what === "publish") publish({ entity: "out", eventType: "Outside" });
  else if (what === "random") drawBytes();
  else throw failed("bad-node", `cannot use ${what} outside a step`);
  return null;
}

/** @type {(node: Node, key: string, value: unknown) => unknown} */
function runActions(node, key, value) {
  if ("reads" in node) value = readSetting(node.reads) !== null;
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
  if ("fail" in node) throw Object.assign(failed(node.fail, node.text), { details: node.details });
  return value;
}
