// Runs a workflow example to its end, and then once more for each point at which it can be cancelled.
//
// Each stub has its effect at its first try, and loses that response. The workflow therefore also waits between two
// tries of each step that calls one. A point is the moment before any wait ends, or after the workflow has failed.

import assert from "node:assert/strict";

import { failed } from "./sprag/index.js";
import { TestHost, type Handler, type HostOptions } from "./sprag/testing/index.js";
import { CANCEL_WORKFLOW } from "./sprag/workflow.js";

/** The tries of a slow effect begin after 0, 1, 3, 7, 15, 31 and 61 seconds, so it outlasts a minute. */
const SLOW_TRIES = 6;
const MINUTE = 60_000;

/** One path through an example. */
export interface Path {
  /** Signals, and the lengths of timers. Each comes when no step is open, and before any call is answered. */
  events?: (string | number)[];
  /** The effect that is refused. For a cancelled call, this means that its callee has stopped. */
  refused?: string;
  /** The effect whose responses are lost for a minute. */
  slow?: string;
  /** The effects without a cancellation, in order. */
  effects: string[];
  /** The result without a cancellation. */
  output?: unknown;
  /** Whether the workflow fails without a cancellation. */
  fails?: boolean;
}

export interface Ending {
  phase: string;
  output: any;
  received(signal: string): boolean;
  has(effect: string): boolean;
  stored(key: string): number;
}

export interface Example {
  /** The type and the body of the message that starts it. */
  type?: string;
  json?: unknown;
  paths: Path[];
  /** What the example's text promises. It must hold at every ending, except after a failure without a cancellation. */
  isBalanced?(ending: Ending): boolean;
}

let current: { path: Path; keys: Map<string, Set<string>>; tries: Map<string, number> };

function record(effect: string, key: string): void {
  current.keys.set(effect, (current.keys.get(effect) ?? new Set<string>()).add(key));
}

/** A request to a provider that applies each key once. It returns the effect's name. */
export function request(effect: string, key: string): string {
  assert.equal(typeof key, "string", `${effect} has no idempotency key`);
  if (effect === current.path.refused) throw failed("refused", `${effect} is refused`);
  record(effect, key);
  return failAtFirst(effect);
}

/** For code that leaves no effect when its try fails. */
export function failAtFirst(name: string): string {
  const tries = (current.tries.get(name) ?? 0) + 1;
  current.tries.set(name, tries);
  if (tries <= (name === current.path.slow ? SLOW_TRIES : 1)) throw new Error(`the response of ${name} was lost`);
  return name;
}

const http: HostOptions["http"] = ({ url, method, headers }) => {
  const effect = new URL(url).pathname.slice(1);
  try {
    return { body: method === "GET" ? failAtFirst(effect) : request(effect, headers["idempotency-key"]) };
  } catch (error) {
    if (error instanceof assert.AssertionError) throw error;
    return error as Error;
  }
};

/** Covers the last minute in seconds, so that time stops before the retries of the next step. */
async function advanceToNextTimer(host: TestHost, length: number): Promise<void> {
  assert.deepEqual(await host.advance(Math.max(0, length - MINUTE)), [], "a timer has ended early");
  for (let seconds = 0; (await host.advance(1_000)).length === 0; seconds++) {
    assert.ok(seconds < 60, "the workflow waits for an event that its path does not have");
  }
}

/** Returns the number of points that the run has passed. */
async function run(handler: Handler, example: Example, path: Path, cancelAt?: number): Promise<number> {
  const { type = "Flow", json, isBalanced } = example;
  current = { path, keys: new Map(), tries: new Map() };
  const host = new TestHost(handler, { http });
  const flow = () => host.workflow(type, "s");
  const sent = new Set<string>();
  let events = [...(path.events ?? [])];
  let answered = 0;
  let points = 0;

  await host.deliver(type, { sessionId: "s", json });
  while (flow().phase === "running" || flow().phase === "failed") {
    assert.ok(points < 50, "the workflow does not end");
    if (points++ === cancelAt) {
      await host.deliver(CANCEL_WORKFLOW, { sessionId: "s" });
      events = events.filter((event) => typeof event === "string");
    }
    const { phase, waitingFor, calls } = flow();
    if (phase !== "running") break;
    const event = waitingFor.some((name) => name.startsWith("step ")) ? 0 : events.shift();
    const call = calls[answered];
    if (typeof event === "string") {
      sent.add(event);
      await host.deliver(event, { sessionId: "s", json: { by: "legal", team: "legal" } });
    } else if (event === undefined && call) {
      const isRefused = call.eventType === path.refused;
      if (!isRefused) record(call.eventType, String(answered));
      answered++;
      await call.respond(isRefused ? failed("refused", "the callee has stopped") : { json: call.eventType });
    } else {
      await advanceToNextTimer(host, event ?? 0);
    }
  }

  const { phase, output, error, deadLetters } = flow();
  const effects = [...current.keys.keys()];
  const summary = JSON.stringify({ path, cancelAt, phase, error, effects });
  for (const [effect, keys] of current.keys) assert.equal(keys.size, 1, `${effect} has several keys: ${summary}`);
  if (cancelAt === undefined) {
    const expected = [path.fails ? "failed" : "completed", path.effects, path.output];
    assert.deepEqual([phase, effects, output], expected, summary);
    if (path.fails) return points;
  } else {
    assert.ok(phase === "cancelled" || phase === (path.fails ? "failed" : "completed"), summary);
  }
  const ending: Ending = {
    phase,
    output,
    received: (signal) => sent.has(signal) && !deadLetters.some(({ eventType }) => eventType === signal),
    has: (effect) => effects.includes(effect),
    stored: (key) => host.state.getJson(key) ?? 0,
  };
  if (isBalanced) assert.ok(isBalanced(ending), `unbalanced: ${summary}`);
  return points;
}

/** Returns the number of points at which it has cancelled the example. */
export async function cancelEverywhere(handler: Handler, example: Example): Promise<number> {
  let total = 0;
  for (const path of example.paths) {
    const points = await run(handler, example, path);
    for (let point = 0; point < points; point++) await run(handler, example, path, point);
    total += points;
  }
  return total;
}
