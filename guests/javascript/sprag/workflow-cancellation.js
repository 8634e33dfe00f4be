// Keeps a race's loser from swallowing the workflow's cancellation.
//
// A function that waits for a loser's slot has no operation of its own, so the host cancels the loser. The decided race
// ignores that error, and the next job starts. That job's first operation therefore gets the cancellation too.

import { AWAITED, BACKGROUND } from "./workflow-attention.js";
import { Cancelled } from "./workflow-errors.js";

/** @import { WaitNode } from "./workflow-attention.js" */
/** @import { Operation } from "./workflow-operation.js" */

/** @type {WeakMap<Cancelled, CancellationRelay>} */
const relays = new WeakMap();

/**
 * Call it when a promise's outcome reaches `node`.
 * @type {(node: WaitNode, outcome: unknown) => void}
 */
export function traceCancellation(node, outcome) {
  if (outcome instanceof Cancelled) relays.get(outcome)?.noteArrival(node);
}

export class CancellationRelay {
  /** Whether code other than a loser has got the cancellation. */
  #isDelivered = false;
  /** Whether a decided race has ignored it since the last report. */
  #isIgnored = false;
  /** Whether the function has continued without it. */
  #isOwed = false;

  /** @param {Cancelled} error */
  constructor(error) {
    this.error = error;
  }

  /** @type {(error: Cancelled, isForLoser: boolean) => void} */
  add(error, isForLoser) {
    relays.set(error, this);
    this.#isDelivered ||= !isForLoser;
  }

  /** @param {WaitNode} node */
  noteArrival({ level, isDecided }) {
    this.#isDelivered ||= level === AWAITED;
    this.#isIgnored ||= isDecided && level < BACKGROUND;
  }

  /**
   * Call it before each report. Returns those of the new operations that get the cancellation instead of beginning.
   * @type {(opened: Operation[], isAwaited: (operation: Operation) => boolean) => Operation[]}
   */
  takeTargets(opened, isAwaited) {
    const isIgnored = this.#isIgnored;
    this.#isIgnored = false;
    if (this.#isDelivered) return [];
    this.#isOwed ||= isIgnored && opened.some(isAwaited);
    const targets = opened.filter((it) => isCancellable(it) && (isIgnored || (this.#isOwed && isAwaited(it))));
    this.#isDelivered = targets.some(isAwaited);
    return targets;
  }
}

/** @type {(operation: Operation) => boolean} */
const isCancellable = ({ definition }) => definition.describe().val.cancellable ?? true;
