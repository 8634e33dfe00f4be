// The order in which a workflow's open operations end.

import { parse } from "../exact-json.js";

/** @import { Call } from "./index.js" */
/** @import { Variant } from "./values.js" */
/** @import { WorkflowRecord } from "./workflow-record.js" */

/**
 * @typedef {{ at: number, order: number }} Arrival Virtual time stands still, so a counter orders equal times.
 *
 * @typedef {object} OpenOperation
 * @property {number} id
 * @property {Variant} operation As the function opened it.
 * @property {string} name
 * @property {Arrival} opened
 * @property {"awaited" | "background" | "idle"} attention
 * @property {string} [key] The JSON that selects a receive's signal.
 * @property {number} tries A step's failed tries.
 * @property {number} [firstTryAt]
 * @property {number} [retryAt]
 * @property {boolean} [hasCrashed]
 * @property {Call} [call] Set once a call has been sent.
 * @property {Arrival & { outcome: Variant }} [answer]
 * @property {boolean} [isAbandoned] Only a call stays open when it is abandoned.
 * @property {boolean} [isCancelled] The cancellation has been raised at this wait, or passed on to this call.
 * @property {boolean} [isInterrupted] The function has failed on its outcome, and gets the cancellation instead.
 *
 * @typedef {Arrival & { open: OpenOperation, outcome?: Variant }} Due Without an outcome, a step is to be tried.
 */

const ELAPSED = { tag: "elapsed" };

/** @type {(operation: Variant) => string} */
export function nameOf({ tag, val }) {
  if (tag === "step") return `step ${val.name}`;
  if (tag === "receive") return `receive ${val.eventTypes.join(" or ")}`;
  return tag === "call" ? `call ${val.eventType} at ${val.entity}` : tag;
}

/**
 * Whether a cancellation ends the operation without waiting for anything.
 * @type {(open: OpenOperation) => boolean}
 */
export function isInterruptible({ operation, tries, call }) {
  if (operation.tag === "step") return operation.val.cancellable && tries > 0;
  return call === undefined;
}

/**
 * Whether a pending cancellation counts as raised when this operation gets it.
 * @type {(record: WorkflowRecord, open: OpenOperation) => boolean}
 */
export function raisesCancellation({ operations }, open) {
  const isAwaited = (/** @type {OpenOperation} */ it) => it.attention === "awaited" && !it.isAbandoned;
  if (open.isAbandoned || open.attention === "idle") return false;
  return isAwaited(open) || ![...operations.values()].some(isAwaited);
}

/**
 * The operation that is ready first, which may be in the future.
 * @type {(record: WorkflowRecord) => Due | undefined}
 */
export function nextDue(record) {
  const operations = [...record.operations.values()].sort((a, b) => a.id - b.id);
  const interrupted = operations.find((open) => open.isInterrupted);
  if (interrupted && record.cancellation) return { ...record.cancellation, open: interrupted };
  const rank = (/** @type {Due} */ { open }) => Number(open.attention !== "awaited");
  const messages = operations.flatMap((open) => messagesFor(record, open));
  const [message] = messages.sort((a, b) => a.order - b.order || rank(a) - rank(b));
  const [timer] = operations.flatMap((open) => timerOf(record, open) ?? []).sort(byTime);
  const isMessageFirst = message && !(timer?.at < message.at);
  const wait = isMessageFirst ? { ...message, at: Math.max(message.at, message.open.opened.at) } : timer;
  const steps = operations.filter(({ operation }) => operation.tag === "step");
  const tries = steps.map((open) => ({ open, at: open.retryAt ?? open.opened.at, order: open.opened.order }));
  return [...tries, ...(wait ? [wait] : [])].sort(byTime)[0];
}

/** @type {(a: Due, b: Due) => number} */
const byTime = (a, b) => a.at - b.at || a.order - b.order || a.open.id - b.open.id;

/** @type {(record: WorkflowRecord, open: OpenOperation) => Due | undefined} */
function timerOf({ signals }, open) {
  const { tag, val } = open.operation;
  const delay = tag === "sleep" ? val : val.timeout;
  // A kept signal may have arrived in time for a race that the function has not begun yet.
  if (delay === undefined || (open.attention === "idle" && signals.length > 0)) return undefined;
  return { open, at: open.opened.at + Number(delay), order: open.opened.order, outcome: ELAPSED };
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => Due[]} */
function messagesFor(record, open) {
  const { signals, cancellation } = record;
  const messages = [open.answer];
  if (open.operation.tag === "receive" && open.attention !== "idle") {
    messages.push(signals.find(({ outcome }) => accepts(open, outcome.val.message)));
  }
  if (cancellation && isInterruptible(open)) {
    if (cancellation.isRaised ? open.isCancelled : raisesCancellation(record, open)) messages.push(cancellation);
  }
  return messages.flatMap((message) => (message ? { ...message, open } : []));
}

/** @type {(receive: OpenOperation, message: { eventType: string, body: Uint8Array }) => boolean} */
function accepts({ operation, key }, { eventType, body }) {
  if (!operation.val.eventTypes.includes(eventType)) return false;
  if (key === undefined) return true;
  try {
    return matches(parse(key), parse(new TextDecoder().decode(body)));
  } catch (error) {
    if (error instanceof SyntaxError) return false;
    throw error;
  }
}

/** @type {(value: unknown) => boolean} */
const isObject = (value) => value !== null && Object.getPrototypeOf(value) === Object.prototype;

/** @type {(key: any, value: any) => boolean} */
function matches(key, value) {
  if (Array.isArray(key)) {
    if (!Array.isArray(value) || key.length !== value.length) return false;
    return key.every((item, index) => matches(item, value[index]));
  }
  if (key instanceof Number) return value instanceof Number && `${key}` === `${value}`;
  if (!isObject(key)) return key === value;
  return (
    isObject(value) && Object.keys(key).every((name) => Object.hasOwn(value, name) && matches(key[name], value[name]))
  );
}
