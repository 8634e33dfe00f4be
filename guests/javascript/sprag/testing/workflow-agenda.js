// The order in which a workflow's open operations end.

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
 * @property {number} tries A step's failed tries.
 * @property {number} [firstTryAt]
 * @property {number} [retryAt]
 * @property {boolean} [hasCrashed]
 * @property {Call} [call] Set once a call has been sent.
 * @property {Arrival & { outcome: Variant }} [answer]
 * @property {boolean} [isAbandoned] Only a call stays open when it is abandoned.
 * @property {boolean} [isCancelled] The cancellation has been raised at this wait, or passed on to this call.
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
 * The operation that is ready first, which may be in the future.
 * @type {(record: WorkflowRecord) => Due | undefined}
 */
export function nextDue(record) {
  const candidates = [];
  for (const open of record.operations.values()) {
    for (const cause of causesOf(record, open)) {
      candidates.push({ ...cause, at: Math.max(cause.at, open.opened.at), open });
    }
  }
  candidates.sort((a, b) => a.at - b.at || a.order - b.order || a.open.id - b.open.id);
  return candidates[0];
}

/** @type {(record: WorkflowRecord, open: OpenOperation) => Generator<Arrival & { outcome?: Variant }>} */
function* causesOf({ signals, cancellation }, open) {
  const { tag, val } = open.operation;
  const { at, order } = open.opened;
  if (tag === "step") yield { at: open.retryAt ?? at, order };
  if (tag === "sleep") yield { at: at + Number(val), order, outcome: ELAPSED };
  if (tag === "receive") {
    const signal = signals.find(({ outcome }) => val.eventTypes.includes(outcome.val.message.eventType));
    if (signal) yield signal;
    if (val.timeout !== undefined) yield { at: at + Number(val.timeout), order, outcome: ELAPSED };
  }
  if (open.answer) yield open.answer;
  if (cancellation && (open.isCancelled || !cancellation.isRaised) && isInterruptible(open)) yield cancellation;
}
