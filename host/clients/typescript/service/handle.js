// Runs the handler of one event, and decides its result.

import { parse } from "../exact-json.js";
import { asTransient } from "./database-errors.js";
import { Effects } from "./effects.js";
import { decodeUtf8 } from "./event.js";
import { hasCommitted, runOnce } from "./once.js";
import { Failure, deadLetter, errorResult, isFailure, messageOf, refusedResult, wait } from "./results.js";

/** @import * as api from "./index.js" */
/** @import { ServiceEvent } from "./event.js" */
/** @import { Limits } from "./limits.js" */
/** @import { Progress } from "./once.js" */
/** @import { JobResult } from "./results.js" */
/**
 * @typedef {object} Run One run of an event.
 * @property {string} id
 * @property {ServiceEvent} event
 * @property {string[]} aliases The names of the message's type, in order of priority.
 * @property {AbortSignal} signal
 * @property {number} [keepSince] The time from which markers must not be purged.
 * @property {() => Limits | undefined} getLimits The host's latest. A unit test has none.
 * @property {(line: string) => void} log
 */

/** @type {<T>(format: string, read: () => T) => T} */
function readOrDeadLetter(format, read) {
  try {
    return read();
  } catch (cause) {
    throw deadLetter("bad-body", `the payload is not valid ${format}: ${messageOf(cause)}`, { cause });
  }
}

/** @type {(event: ServiceEvent, effects: Effects, once: api.Message["once"], signal: AbortSignal) => api.Message} */
function createMessage({ attributes, payload }, effects, once, signal) {
  const text = () => (typeof payload === "string" ? payload : decodeUtf8(payload));
  return {
    ...attributes,
    signal,
    payload: () => (typeof payload === "string" ? new TextEncoder().encode(payload) : new Uint8Array(payload)),
    text: () => readOrDeadLetter("UTF-8", text),
    json: () => readOrDeadLetter("JSON", () => parse(text())),
    reply: (content) => effects.reply(content),
    publish: (message) => effects.publish(message),
    setTimer: (name, delay, content) => effects.setTimer(name, delay, content),
    cancelTimer: (name) => effects.cancelTimer(name),
    handoff: (reason, options) => effects.handoff(reason, options),
    once,
  };
}

/** @type {(handlers: api.Handlers, run: Run) => Promise<JobResult>} */
export async function handleEvent(handlers, run) {
  const { event, aliases, signal } = run;
  const alias = aliases.find((each) => Object.hasOwn(handlers, each));
  const type = alias ?? event.attributes.type;
  const handler = handlers[alias ?? "*"];
  if (!handler) return errorResult(wait(`the worker has no handler for the type ${type}`));

  const effects = new Effects();
  /** @type {{ target: unknown, settled: Promise<unknown> } | undefined} */
  let call;
  /** @type {Progress} */
  const progress = { isRepeat: false, mayHaveCommitted: false };
  let hasEnded = false;
  /** @type {unknown[]} The errors that left `once`. The first decides the result, even if the handler caught it. */
  const onceErrors = [];

  /** @type {api.Message["once"]} */
  function once(target, job) {
    if (hasEnded) return Promise.reject(new Error("the handler has already ended; await the code that calls once"));
    const running = call
      ? Promise.reject(new Error("once was called twice for one message; do all of its work in one job"))
      : runOnce(target, { run, effects, progress }, job);
    const settled = running.catch((error) => onceErrors.push(error));
    call ??= { target, settled };
    return running;
  }

  const message = createMessage({ ...event, attributes: { ...event.attributes, type } }, effects, once, signal);
  const handlerErrors = [];
  try {
    await handler.call(handlers, message);
  } catch (error) {
    if (error instanceof Failure && error.members.result === "discard") effects.noteDiscard(error.message);
    handlerErrors.push(asTransient(error) ?? error);
  }
  hasEnded = true;
  // The handler may not have awaited `once`.
  await call?.settled;
  effects.close();

  const errors = [...onceErrors, ...effects.lateErrors(), ...handlerErrors];
  const { isRepeat, mayHaveCommitted } = progress;
  try {
    if (errors.length === 0 && call && !(await hasCommitted(call.target, event))) {
      return refusedResult("once-aborted", "the handler ended without committing the transaction that once joined");
    }
  } catch (error) {
    errors.push(error);
  }
  if (errors.length === 0) {
    // The job has committed, so this error must not change its result.
    await progress.purge?.().catch((error) => run.log(`cannot purge expired markers: ${messageOf(error)}`));
  }
  const result = errors.length > 0 ? errorResult(errors[0]) : effects.toResult();
  // A joined transaction counts as committed, because its commit can still be under way when the handler fails.
  const isAfterCommit = isFailure(result) && (mayHaveCommitted || isRepeat);
  return { ...result, isRepeat, cause: isAfterCommit ? "after-commit" : result.cause };
}
