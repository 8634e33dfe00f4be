// The order in which a workflow's open operations end.

import { parse } from "../../exact-json.js";

/** @import { Call } from "../../testing/index.js" */
/** @import { Variant } from "../../testing/values.js" */
/** @import { WorkflowRecord } from "./workflow-record.js" */

/**
 * @typedef {{ at: number, order: number }} Arrival Virtual time stands still, so a counter orders equal times.
 *
 * @typedef {object} OpenOperation
 * @property {number} id
 * @property {Variant} operation As the function opened it.
 * @property {string} name
 * @property {Arrival} opened
 * @property {"awaited" | "background" | "contingent" | "idle"} attention
 * @property {{ entry?: object, signal?: Variant, isNeeded: boolean }} [preview] The latest of a contingent receive, with
 *   the journal's last entry at that time.
 * @property {string} [input] The JSON of a step's arguments, or of a receive's key.
 * @property {number} [deadline] Of a sleep or a timeout.
 * @property {number} tries A step's failed tries.
 * @property {number} [maxAttempts]
 * @property {number} [firstTryAt]
 * @property {number} [retryAt]
 * @property {boolean} [hasCrashed]
 * @property {Call} [call] Set once a call has been sent.
 * @property {Arrival & { outcome: Variant }} [answer]
 * @property {boolean} [isAbandoned] Only a call or a begun step stays open when it is abandoned.
 * @property {boolean} [isDeferred] A failure has made the function stop waiting for it.
 * @property {boolean} [isCancelled] The cancellation has been raised at this wait, or passed on to this call.
 * @property {boolean} [isInterrupted] The function has failed on its outcome, and gets the cancellation instead.
 *
 * @typedef {Arrival & { open: OpenOperation, outcome?: Variant, isEarly?: boolean }} Due Without an outcome, a step is
 *   to be tried. An early failure precedes the results of the running steps.
 */

const ELAPSED = { tag: "elapsed" };
const MAX_OVERLAPPING = 100;
const PRECEDENCE = { awaited: 0, background: 1, contingent: 2, idle: 3 };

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

/** @type {(open: OpenOperation) => boolean} */
export const isCancellable = ({ operation }) => operation.val.cancellable ?? true;

/** @type {(record: WorkflowRecord, open: OpenOperation) => boolean} */
function hasCurrentPreview({ journal, signals }, { preview }) {
  return preview?.entry === journal.at(-1) && signals.some(({ outcome }) => outcome === preview?.signal);
}

/** @type {(record: WorkflowRecord, due: Due) => boolean} */
export function needsPreview(record, { open, outcome }) {
  return open.attention === "contingent" && outcome?.tag === "received" && !hasCurrentPreview(record, open);
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => boolean} */
export function isIdle(record, open) {
  if (open.attention === "contingent") return hasCurrentPreview(record, open) && !open.preview?.isNeeded;
  return open.attention === "idle";
}

/**
 * Whether a pending cancellation can be raised at this operation, because no other precedes it.
 * @type {(record: WorkflowRecord, open: OpenOperation) => boolean}
 */
function takesCancellation({ operations }, { attention }) {
  if (attention === "awaited") return true;
  return [...operations.values()].every((it) => it.isAbandoned || PRECEDENCE[it.attention] >= PRECEDENCE[attention]);
}

/**
 * A workflow that had failed gets its cancellation in place of a try or a timer. Earlier messages are offered first.
 * A timer also raises a cancellation that has waited for a callee.
 * @type {(record: WorkflowRecord, due: Due) => Variant | undefined}
 */
export function outcomeToOffer(record, { open, outcome, at }) {
  const isReplaceable = outcome ? outcome === ELAPSED && takesCancellation(record, open) : isCancellable(open);
  const isDelayed = outcome === ELAPSED && record.cancellation && record.cancellation.at <= at;
  return (record.isInterrupted || isDelayed) && isReplaceable ? (record.pendingCancellation ?? outcome) : outcome;
}

/**
 * The operation that is ready first, which may be in the future.
 * @type {(record: WorkflowRecord) => Due | undefined}
 */
export function nextDue(record) {
  const interrupted = [...record.operations.values()].find((open) => open.isInterrupted);
  if (interrupted && record.cancellation) return { ...record.cancellation, open: interrupted };
  const begun = [...record.begun.values()];
  const next = begun.find((due) => due.outcome?.tag !== "failed" || due.isEarly) ?? begun[0] ?? agendaOf(record)[0];
  return next && { ...next, at: readyAt(next) };
}

/**
 * The steps that join the running ones: those that are due before the first outcome.
 * @type {(record: WorkflowRecord, now: number) => Due[]}
 */
export function stepsToBegin(record, now) {
  const { begun, running } = record;
  if (running.length < begun.size) return [];
  // A step that is not cancellable may compensate one that the function has stopped waiting for.
  const hasUnawaited = running.some(({ open }) => open.isAbandoned || open.attention !== "awaited");
  const steps = [];
  for (const due of agendaOf(record).filter(({ open }) => !begun.has(open.id))) {
    if (readyAt(due) > now || outcomeToOffer(record, due)) break;
    if (!hasUnawaited || isCancellable(due.open)) steps.push({ ...due, at: now });
  }
  return steps.slice(0, MAX_OVERLAPPING - running.length);
}

/** @type {(record: WorkflowRecord) => Due[]} The next try of each step, and the first wait, in order. */
function agendaOf(record) {
  const operations = [...record.operations.values()].sort((a, b) => a.id - b.id);
  let all = operations.flatMap((open) => dueOf(record, open) ?? []);
  if (awaitsCancelledCallee(record)) all = all.flatMap((due) => delayCancellation(record, due) ?? []);
  const messages = all.filter(({ outcome }) => outcome && outcome !== ELAPSED).sort(byPosition);
  const [timer] = all.filter(({ outcome }) => outcome === ELAPSED).sort(byTime);
  const wait = timer && !messages.some((message) => precedes(message, timer)) ? timer : messages[0];
  const agenda = all.filter((due) => !due.outcome || due === wait).sort(byTime);
  if (agenda.length === 0 || !yieldsToSteps(record, agenda[0])) return agenda;
  const untried = agenda.filter(({ open, outcome }) => !outcome && open.tries === 0);
  return untried.length > 0 ? untried : agenda;
}

/**
 * After a failure, an untried step may be a compensation, so it runs before the cancellation.
 * @type {(record: WorkflowRecord, due: Due) => boolean}
 */
function yieldsToSteps({ isInterrupted, pendingCancellation, journal }, { outcome }) {
  if (isInterrupted || !pendingCancellation || outcome?.tag !== "cancelled") return false;
  return journal.some(({ due }) => due?.outcome?.tag === "failed");
}

/** @type {(due: Due) => number} */
const readyAt = ({ at, open }) => Math.max(at, open.opened.at);

/** @type {(a: Due, b: Due) => number} */
const byTime = (a, b) => readyAt(a) - readyAt(b) || a.at - b.at || a.order - b.order || a.open.id - b.open.id;

/** @type {(a: Due, b: Due) => number} */
const byPosition = (a, b) => a.order - b.order || PRECEDENCE[a.open.attention] - PRECEDENCE[b.open.attention];

/**
 * Whether a message goes before a timer or a try. A cancellation also ends a wait that was over when it opened.
 * @type {(message: Due, timed: Due) => boolean}
 */
const precedes = ({ at, outcome }, timed) => at <= (outcome?.tag === "cancelled" ? readyAt(timed) : timed.at);

/**
 * The function must not compensate while a callee is still at work, or before it has got that callee's success.
 * @param {WorkflowRecord} record
 */
export function awaitsCancelledCallee(record) {
  if (!record.pendingCancellation) return false;
  const calls = [...record.operations.values()].filter((open) => open.call && open.isCancelled && !open.isAbandoned);
  return calls.some((open) => open.answer?.outcome.tag !== "cancelled" && takesCancellation(record, open));
}

/**
 * A timer may be the callee's timeout, so it raises the cancellation at its own time.
 * @type {(record: WorkflowRecord, due: Due) => Due | undefined}
 */
function delayCancellation(record, due) {
  const { open, outcome } = due;
  const raises = outcome ? outcome.tag === "cancelled" : record.isInterrupted && isCancellable(open);
  if (!raises) return due;
  return open.deadline === undefined ? undefined : timedOf(record, open);
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => Due | undefined} */
function dueOf(record, open) {
  if (record.cancellation && open.isCancelled && !open.call) return { ...record.cancellation, open };
  if (waitsForCompensation(record, open)) return undefined;
  const timed = timedOf(record, open);
  const messages = messagesFor(record, open).filter((message) => !timed || precedes(message, timed));
  return messages.sort(byPosition)[0] ?? timed;
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => boolean} */
function waitsForCompensation({ operations }, { isDeferred, operation, tries }) {
  if (!isDeferred || operation.tag !== "step" || tries > 0) return false;
  const awaited = [...operations.values()].filter((open) => !open.isAbandoned && open.attention === "awaited");
  return awaited.some((open) => open.operation.tag === "step" || open.operation.tag === "call");
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => Due | undefined} Its next try, or its timer. */
function timedOf(record, open) {
  const { operation, opened, retryAt, deadline } = open;
  if (operation.tag === "step") return { open, at: retryAt ?? opened.at, order: opened.order };
  // A kept signal may have arrived in time for a race that the function has not begun yet.
  if (deadline === undefined || (isIdle(record, open) && record.signals.length > 0)) return undefined;
  return { open, at: deadline, order: opened.order, outcome: ELAPSED };
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => Due[]} */
function messagesFor(record, open) {
  const { signals, cancellation } = record;
  const isPending = record.pendingCancellation !== undefined;
  if (isPending && open.answer?.outcome.tag === "cancelled" && !takesCancellation(record, open)) return [];
  const messages = [open.answer];
  if (open.operation.tag === "receive" && !isIdle(record, open)) {
    messages.push(signals.find(({ outcome }) => accepts(open, outcome.val.message)));
  }
  if (isPending && isInterruptible(open) && takesCancellation(record, open)) messages.push(cancellation);
  return messages.flatMap((message) => (message ? { ...message, open } : []));
}

/** @type {(receive: OpenOperation, message: { eventType: string, body: Uint8Array }) => boolean} */
function accepts({ operation, input: key }, { eventType, body }) {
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
