// The open operations of one execution, and the commands and notes that the host has not seen yet.

import { AWAITED, BACKGROUND, DRAINING, LOST } from "./attention.js";
import { MAX_RESUMABLE_LOSERS, Queues, isLeftBehind } from "./queues.js";

/** @import { Operation, Variant } from "./operation.js" */

/** By level. */
const ATTENTION = ["idle", "idle", "idle", "background", "awaited"];
/** A loop leaves a losing wait in each round, and the host limits the open operations. Older ones are abandoned. */
const MAX_IDLE_LOSERS = 100;

export class Report {
  /** @type {Map<number, Operation>} The open operations, and the abandoned calls. */
  open = new Map();
  /** @type {Map<number, Operation>} If such a step has begun, the host still tries it and delivers its outcome. */
  #abandonedSteps = new Map();
  /** @type {Variant[]} */
  commands = [];
  /** @type {Variant[]} */
  notes = [];
  queues = new Queues();
  /** @type {Operation | undefined} The operation whose outcome the function has got last. */
  #trigger;
  /** @type {Operation[]} Those whose attention may have changed. */
  #changed = [];
  /** @type {Set<Operation>} Those that have callbacks, although nothing waits for the callbacks' results. */
  #unattended = new Set();
  /** @type {Set<Operation>} The open sleeps and receives among them that have lost a race, oldest first. */
  #idleLosers = new Set();
  /** @type {Set<Operation> | undefined} The losing receives on which the function may depend. */
  #contingent;
  /** @type {Set<Operation> | undefined} The operations with which losers process the signals that they have taken. */
  #needed;
  #latestId = 0;
  #wasBlocked = false;
  #wasStalled = false;
  #respondsToLoser = false;

  /** @param {number} id */
  find(id) {
    return this.open.get(id) ?? this.#abandonedSteps.get(id);
  }

  /** @param {Operation} operation */
  add(operation) {
    const { id, definition } = operation;
    this.open.set(id, operation);
    this.#latestId = id;
    this.commands.push({ tag: "open", val: { id, operation: definition.describe() } });
    if (definition.note) this.notes.push({ tag: definition.note.tag, val: [id, definition.note.val] });
    if (definition.limits) this.notes.push({ tag: "limits", val: [id, definition.limits] });
    this.review(operation);
  }

  /** The open operations that the host has not seen yet. */
  findUnsent() {
    return this.commands.flatMap(({ tag, val }) => (tag === "open" && this.open.get(val.id)) || []);
  }

  /** @param {Operation} operation One that the host has not seen yet. */
  withdraw({ id }) {
    this.commands = this.commands.filter(({ tag, val }) => tag !== "open" || val.id !== id);
    this.notes = this.notes.filter(({ val }) => val[0] !== id);
  }

  /** @param {Operation} operation */
  abandon(operation) {
    if (operation.isAbandoned) return;
    operation.isAbandoned = true;
    if (!operation.definition.isCall) this.open.delete(operation.id);
    if (operation.definition.code) this.#abandonedSteps.set(operation.id, operation);
    this.#idleLosers.delete(operation);
    this.#contingent?.delete(operation);
    this.commands.push({ tag: "abandon", val: operation.id });
  }

  /** @param {Operation} operation */
  reopen(operation) {
    operation.isAbandoned = false;
    this.#abandonedSteps.delete(operation.id);
    const unsent = this.commands.findIndex(({ tag, val }) => tag === "abandon" && val === operation.id);
    if (unsent < 0) {
      operation.attention = "awaited";
      this.add(operation);
      return;
    }
    // For the host it stays open, so a step that is raced in a loop keeps its backoff and its deadline.
    this.commands.splice(unsent, 1);
    this.open.set(operation.id, operation);
    this.review(operation);
  }

  /**
   * Removes an operation whose outcome the host has delivered.
   * @param {Operation} operation
   */
  finish(operation) {
    this.open.delete(operation.id);
    if (operation.isAbandoned) this.#abandonedSteps.delete(operation.id);
    this.#respondsToLoser = operation.level === LOST;
    this.#trigger = operation;
    this.#contingent?.delete(operation);
    if (operation.level >= BACKGROUND && operation.owners.length === 0) return;
    for (const owner of operation.owners) owner.dependents.delete(operation);
    this.#unattended.delete(operation);
    this.#idleLosers.delete(operation);
  }

  /** @param {Operation} operation */
  review(operation) {
    if (operation.needsReview) return;
    operation.needsReview = true;
    this.#changed.push(operation);
  }

  updateQueues() {
    this.queues.update(this.#trigger, this.open);
  }

  /** @param {Operation} receive A contingent one that has taken a signal. */
  continueLoser(receive) {
    this.#needed ??= new Set();
    this.#needed.add(receive);
  }

  /**
   * Whether the operation runs at most because the function may depend on it.
   * @param {Operation} operation
   */
  #isLoser(operation) {
    if (operation.level === AWAITED) return false;
    return levelOf(operation) < BACKGROUND || hasLost(operation) || this.queues.isResumed(operation);
  }

  /** Call it before `end`, which waits for every running step that is not abandoned. */
  abandonLosingSteps() {
    if (this.open.size === 0) return;
    for (const operation of this.open.values()) {
      // An executor can also start a step that was never part of its race.
      const isLoser = operation.level === DRAINING ? operation.wasAwaited : hasLost(operation);
      if (isLoser && operation.definition.code) this.abandon(operation);
    }
  }

  /** Whether neither the function nor background code is known to wait for an operation. */
  isStalled() {
    for (let index = 0; index < this.#changed.length; index++) {
      if (isAttended(this.#changed[index])) return false;
    }
    // An iterator is slow in a handler's engine, and the latest part of a join usually ends last.
    const latest = this.open.get(this.#latestId);
    if (latest !== undefined && isAttended(latest)) return false;
    for (const operation of this.open.values()) {
      if (isAttended(operation)) return false;
    }
    return true;
  }

  /** Adds the notes and commands for what has changed. Call it when the function cannot continue. */
  addAttention() {
    const changed = this.#changed;
    if (this.#trigger && this.#needed?.delete(this.#trigger)) this.#addNeeded(this.#needed);
    this.#contingent?.forEach((operation) => operation.level >= BACKGROUND && this.review(operation));
    // Usually the function awaits every operation that it has opened.
    let count = 0;
    while (count < changed.length && isAwaitedAsReported(changed[count])) changed[count++].wasAwaited = true;
    if (count > 0 && count === changed.length && this.#unattended.size === 0) {
      while (count > 0) changed[--count].needsReview = false;
      this.#changed = [];
      return;
    }
    // A stalled function awaits a promise that only a loser's callback can resolve, so losers count as background code.
    const isStalled = this.isStalled();
    const isBlocked = this.queues.isBlocked && !this.#hasAttendedStep();
    if (isStalled !== this.#wasStalled || isBlocked !== this.#wasBlocked) {
      this.#unattended.forEach((operation) => this.review(operation));
    }
    this.#wasStalled = isStalled;
    this.#wasBlocked = isBlocked;
    for (let index = 0; index < changed.length; index++) {
      if (changed[index].completion === undefined) this.#attend(changed[index]);
      changed[index].needsReview = false;
    }
    this.#changed = [];
    while (this.#idleLosers.size > MAX_IDLE_LOSERS) {
      const [operation] = this.#idleLosers;
      this.notes = this.notes.filter(({ tag, val }) => tag !== "attention" || val[0] !== operation.id);
      this.abandon(operation);
      if (this.#unattended.size > MAX_RESUMABLE_LOSERS) this.#unattended.delete(operation);
    }
  }

  /** @param {Set<Operation>} needed */
  #addNeeded(needed) {
    for (const operation of this.findUnsent()) {
      if (!operation.definition.isReceive && this.#isLoser(operation)) needed.add(operation);
    }
  }

  /** A step ends by itself, and a preview after each of a pool's steps would replay the journal each time. */
  #hasAttendedStep() {
    for (const operation of this.open.values()) {
      if (operation.definition.code && isAttended(operation)) return true;
    }
    return false;
  }

  /** @param {Operation} operation */
  #attend(operation) {
    if (operation.level === AWAITED) this.#needed?.delete(operation);
    operation.wasAwaited ||= operation.level === AWAITED;
    if (isAwaitedAsReported(operation)) return;
    for (const { dependents } of operation.owners) {
      if (operation.level === BACKGROUND) dependents.add(operation);
      else dependents.delete(operation);
    }
    let level = levelOf(operation);
    this.#idleLosers.delete(operation);
    this.#unattended.delete(operation);
    if (operation.subscribers.length > 0) {
      if (level < BACKGROUND) this.#unattended.add(operation);
      if (this.#wasStalled || this.#needed?.has(operation)) level = BACKGROUND;
      if (level === LOST || (level === DRAINING && isLosingWait(operation))) this.#suspend(operation);
      else if (operation.isAbandoned) this.reopen(operation);
    }
    this.#contingent?.delete(operation);
    if (operation.isAbandoned) return;
    const attention = this.#isContingent(operation, level) ? "contingent" : ATTENTION[level];
    if (attention === "contingent") (this.#contingent ??= new Set()).add(operation);
    if (operation.attention === attention) return;
    operation.attention = attention;
    this.notes.push({ tag: "attention", val: [operation.id, attention] });
  }

  /** @type {(operation: Operation, level: number) => boolean} */
  #isContingent(operation, level) {
    if (!operation.definition.isReceive || operation.subscribers.length === 0) return false;
    return level < BACKGROUND ? this.#wasBlocked : this.#isLoser(operation);
  }

  /**
   * Stops an operation that has lost a race behind `then` or an async function. A wait only becomes idle, which is not
   * journaled, so the function still fits the journals of SDKs that do not report attention.
   * @param {Operation} operation
   */
  #suspend(operation) {
    if (operation.isAbandoned) return;
    const { code, isCall } = operation.definition;
    if (!code && !isCall) {
      this.#idleLosers.add(operation);
      return;
    }
    if (this.#respondsToLoser && this.findUnsent().includes(operation)) {
      // A loser has continued after its sleep or its call. The host would send a new call as soon as it saw it.
      this.withdraw(operation);
      operation.isAbandoned = true;
    } else if (code) {
      this.abandon(operation);
    }
  }
}

/**
 * For a draining operation. A sleep that the function has never awaited is not part of the race.
 * @type {(operation: Operation) => boolean}
 */
function isLosingWait({ definition: { isReceive, isCall, code }, wasAwaited }) {
  return isReceive || (wasAwaited && !isCall && !code);
}

/**
 * A receive is suspended with its job. The job's other operations continue, so that it releases its slot. All are
 * awaited while the job is: the steps show that a pool has survived a failure, and the waits take a cancellation.
 * @type {(operation: Operation) => number}
 */
export function levelOf({ level, owners, definition }) {
  if (level !== BACKGROUND || owners.length === 0) return level;
  if (owners.some((owner) => owner.taskLevel < BACKGROUND)) return definition.isReceive ? DRAINING : level;
  const isAwaited = owners.some((owner) => owner.taskLevel === AWAITED) && !owners.some(isLeftBehind);
  return isAwaited ? AWAITED : level;
}

/** @type {(operation: Operation) => boolean} */
function hasLost({ level, owners }) {
  return level <= DRAINING || (level === BACKGROUND && owners.some((owner) => owner.hasLost));
}

/** @type {(operation: Operation) => boolean} */
function isAttended(operation) {
  return levelOf(operation) >= BACKGROUND && operation.subscribers.length > 0;
}

/** @type {(operation: Operation) => boolean} */
function isAwaitedAsReported({ level, attention, isAbandoned, completion }) {
  return level === AWAITED && attention === "awaited" && !isAbandoned && completion === undefined;
}
