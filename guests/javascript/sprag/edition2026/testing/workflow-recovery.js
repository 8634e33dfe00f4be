// What follows when a workflow's function fails: the rejection of a signal, a cancellation or a resubmission.

import { isDeepStrictEqual } from "node:util";

import { awaitsCancelledCallee, isCancellable, nameOf, nextDue, outcomeToOffer } from "./workflow-agenda.js";
import { describeCommands, inputsOf } from "./workflow-record.js";
import { problemOf } from "./workflow-turn.js";

/** @import { Variant } from "../../testing/values.js" */
/** @import { Due } from "./workflow-agenda.js" */
/** @import { Entry, Problem, Report, WorkflowRecord } from "./workflow-record.js" */
/** @import { Trial, Turn } from "./workflow-turn.js" */

/** The kinds of errors that the author has not raised on purpose. */
const ACCIDENTAL = [
  "exception",
  "error",
  "json",
  "transient",
  "bad-body",
  "bad-result",
  "component-error",
  "workflow-invalid",
  "workflow-limit",
  "needs-step",
];
/** A shorter text can be part of another error's by chance. */
const DISTINCT_LENGTH = 4;
const QUOTED_LENGTH = 200;
/** A `catch` with more operations counts as one that does not rethrow. */
const MAX_REHEARSED = 200;
const REFUSAL = "The cancellation is pending, because the function may respond to it by repeating or replacing work";

/** @type {(report: Report) => { id: number, operation: Variant }[]} */
const openedBy = ({ commands }) => commands.filter(({ tag }) => tag === "open").map(({ val }) => val);

/** @type {(report: Report) => string | undefined} */
const endingOf = ({ commands }) => commands.find(({ tag }) => tag === "end")?.val.tag;

/** @type {(operation: Variant, input: string | undefined) => string} */
const identify = (operation, input) => JSON.stringify([nameOf(operation), operation.val.sessionId, input]);

/** @type {(operation: Variant) => boolean} */
const hasEffects = ({ tag }) => tag === "step" || tag === "call";

/** @type {(failure: Variant) => Variant} */
const refusalOf = ({ tag, val }) => ({ tag, val: { ...val, text: `${val.text}\n${REFUSAL}` } });

/** @type {(failure: Variant) => boolean} */
const isDeliberate = (failure) => !ACCIDENTAL.includes(problemOf(failure).kind);

/** @type {(problem: Problem, outcome: Variant | undefined) => boolean} */
function quotes(problem, outcome) {
  if (outcome?.tag !== "failed") return false;
  const { kind, text } = outcome.val;
  const isDistinct = text.length >= DISTINCT_LENGTH || kind === problem.kind;
  return isDistinct && problem.text.includes(text.slice(0, QUOTED_LENGTH));
}

/**
 * The function gets an operation's exact error, but an operator also needs the operation's name.
 * @type {(record: WorkflowRecord, offered: Due | undefined, problem: Problem) => string}
 */
export function describeFailure(record, offered, problem) {
  const { text } = problem;
  const ended = [...record.journal.map(({ due }) => due), offered];
  const source = ended.findLast((due) => quotes(problem, due?.outcome));
  return source && !text.includes(`${source.open.name}: `) ? `${source.open.name}: ${text}` : text;
}

export class Recovery {
  #record;
  #now;
  #replay;

  /**
   * @param {WorkflowRecord} record
   * @param {number} now
   * @param {(journal: Entry[]) => Promise<Trial>} replay
   */
  constructor(record, now, replay) {
    this.#record = record;
    this.#now = now;
    this.#replay = replay;
  }

  /**
   * Reopens the operations whose recorded failures the function has raised later, as after `Promise.allSettled`.
   * @param {Problem} problem
   */
  async retractFailures(problem) {
    for (const due of this.#findQuoted(problem)) await this.#retract(due);
  }

  /**
   * Makes the signal that the function has refused a dead letter. False if the workflow has to fail.
   * @type {(turn: Turn, reason: string) => Promise<boolean>}
   */
  async rejectSignal({ offered, errorDetails: { signal: id } }, reason) {
    const record = this.#record;
    if (offered?.outcome?.tag === "received" && (id === undefined ? !this.#holdsSignal() : id === offered.open.id)) {
      record.deadLetter(offered.outcome, reason);
      return true;
    }
    if (id === undefined || (record.pendingCancellation && offered?.outcome?.tag !== "cancelled")) return false;
    const due = record.journal.find((entry) => entry.due?.open.id === id)?.due;
    if (!due?.outcome || !(await this.#retract(due))) return false;
    record.deadLetter(due.outcome, reason);
    return true;
  }

  /**
   * Lets a cancellation replace the function's failure. Returns the failure that remains, if any.
   * @type {(offered: Due | undefined, failure: Variant) => Promise<Variant | undefined>}
   */
  async interrupt(offered, failure) {
    const record = this.#record;
    const cancellation = record.pendingCancellation;
    if (cancellation && (await this.#reopenForCancellation(problemOf(failure)))) return undefined;
    if (offered?.outcome?.tag === "cancelled") return record.isInterrupted ? this.#endIfDeliberate(failure) : failure;
    return cancellation ? this.#substitute(cancellation, offered, failure) : failure;
  }

  /** Reviews a cancellation that is about to replace a failed step or call. Returns the failure if it is refused. */
  async checkInterruption() {
    const record = this.#record;
    const outcome = record.pendingCancellation;
    const due = outcome && record.isInterrupted && record.journal.at(-1)?.commands ? nextDue(record) : undefined;
    if (!due || due.open.isInterrupted || outcomeToOffer(record, due) !== outcome) return undefined;
    const journal = [...record.journal, { at: this.#now, due: { ...due, outcome } }];
    const trial = await this.#replay(journal);
    if (trial.failure || !trial.response) return undefined;
    const failure = { tag: "failed", val: { kind: "repair-refused", text: `\`${due.open.name}\` had failed` } };
    return (await this.#review(due, journal, trial.response, failure)) === "refuse" ? refusalOf(failure) : undefined;
  }

  /**
   * A join that raises a recorded failure would hide the cancellation.
   * @param {Problem} problem
   */
  async #reopenForCancellation(problem) {
    let hasReopened = false;
    for (const due of this.#findQuoted(problem).filter(({ open }) => isCancellable(open))) {
      this.#record.isInterrupted = true;
      if (!(await this.#retract(due))) continue;
      Object.assign(due.open, { call: undefined, answer: undefined });
      hasReopened = true;
    }
    return hasReopened;
  }

  /**
   * Raises the cancellation at the operation on whose outcome the function has failed.
   * @type {(cancellation: Variant, offered: Due | undefined, failure: Variant) => Promise<Variant | undefined>}
   */
  async #substitute(cancellation, offered, failure) {
    const record = this.#record;
    const due = offered ?? record.journal.at(-1)?.due;
    if (!due) return this.#endAsCancelled();
    const hasSucceeded = due.outcome?.tag === "returned";
    if (!hasSucceeded && !isCancellable(due.open)) return failure;
    const canWait = offered?.open.operation.tag === "step" || offered?.outcome?.tag === "received";
    if (canWait && awaitsCancelledCallee(record)) {
      due.open.isCancelled = true;
      record.isInterrupted = true;
      return undefined;
    }
    const earlier = record.journal.filter((entry) => entry.due !== due);
    const entry = { at: this.#now, due: { ...due, outcome: cancellation } };
    const trial = await this.#replay([...earlier, entry]);
    if (trial.failure) return this.#endIfDeliberate(trial.failure);
    if (trial.response) {
      const decision = await this.#review(due, [...earlier, entry], trial.response, failure);
      if (decision === "end") return this.#endAsCancelled();
      if (decision === "refuse") return refusalOf(failure);
    }
    record.journal = earlier;
    record.isInterrupted = true;
    record.operations.set(due.open.id, { ...due.open, isInterrupted: true });
    return undefined;
  }

  /**
   * The cancellation, which is the journal's last entry, hides an outcome. A `catch` that retries, or that tries an
   * alternative, would then repeat an effect. So the response is accepted only if it is a compensation.
   * @type {(replaced: Due, journal: Entry[], response: Report, failure: Variant) =>
   *   Promise<"accept" | "refuse" | "end">}
   */
  async #review(replaced, journal, response, failure) {
    const opensNothing = openedBy(response).length === 0;
    const hasSucceeded = replaced.outcome?.tag === "returned";
    if (hasSucceeded && opensNothing && endingOf(response) === "cancelled") return "end";
    if (hasSucceeded && !isCancellable(replaced.open)) return "refuse";
    if (opensNothing || !hasEffects(replaced.open.operation)) return "accept";
    // Code that only a cancellation reaches is a compensation. Code that also handles failures may be anything.
    const outcome = { tag: "failed", val: { kind: "unspecified", text: this.#record.pendingCancellation?.val } };
    const entry = { at: this.#now, due: { ...replaced, outcome }, commands: describeCommands(response) };
    const { fits: handlesFailures } = await this.#replay(journal.with(-1, entry));
    if (!handlesFailures && !(hasSucceeded && this.#repeats(replaced, response))) return "accept";
    const { repeats, rethrows, error } = await this.#rehearse(replaced, journal);
    if (hasSucceeded ? rethrows && !repeats : rethrows || !repeats) return "accept";
    return handlesFailures && isDeepStrictEqual(error, failure) && isDeliberate(failure) ? "end" : "refuse";
  }

  /**
   * Replays the `catch` as if its operations had succeeded, without running them.
   * @type {(replaced: Due, journal: Entry[]) => Promise<{ repeats: boolean, rethrows?: boolean, error?: Variant }>}
   */
  async #rehearse(replaced, journal) {
    let repeats = false;
    /** @type {Map<number, Variant | undefined>} */
    const outcomes = new Map();
    for (let round = 0; round <= MAX_REHEARSED; round++) {
      const { response, failure: error } = await this.#replay(journal);
      if (error || !response) return { repeats, error };
      if (endingOf(response) === "cancelled") return { repeats, rethrows: true };
      repeats ||= this.#repeats(replaced, response);
      for (const { id, operation } of openedBy(response)) {
        if (hasEffects(operation)) outcomes.set(id, { tag: "returned" });
        else if (operation.tag === "sleep" || operation.val.timeout !== undefined) outcomes.set(id, { tag: "elapsed" });
      }
      for (const { tag, val } of response.commands) {
        if (tag === "abandon") outcomes.delete(val);
      }
      if (outcomes.size === 0 || endingOf(response)) break;
      const [[id, outcome]] = outcomes;
      outcomes.delete(id);
      journal = [...journal, { at: this.#now, due: { ...replaced, open: { ...replaced.open, id }, outcome } }];
    }
    return { repeats };
  }

  /**
   * Whether a response opens the replaced operation again, or a compensation that has already run.
   * @type {(replaced: Due, response: Report) => boolean}
   */
  #repeats(replaced, response) {
    const completed = new Set();
    const names = new Set();
    for (const due of new Set([...this.#record.journal.map((entry) => entry.due), replaced])) {
      if (!due || !hasEffects(due.open.operation)) continue;
      const { open, outcome } = due;
      const name = identify(open.operation, undefined);
      // The next round of a loop needs its own compensation.
      if (isCancellable(open) && names.has(name)) completed.clear();
      if (!isCancellable(open) && outcome?.tag === "returned") completed.add(identify(open.operation, open.input));
      names.add(name);
    }
    const inputs = inputsOf(response.notes);
    return openedBy(response).some(
      ({ id, operation }) =>
        nameOf(operation) === replaced.open.name || completed.has(identify(operation, inputs.get(id))),
    );
  }

  /**
   * A function that turns its cancellation into an error of its own has nothing to compensate.
   * @type {(failure: Variant) => Variant | undefined}
   */
  #endIfDeliberate(failure) {
    const isProtected = this.#findQuoted(problemOf(failure)).some(({ open }) => !isCancellable(open));
    return isDeliberate(failure) && !isProtected ? this.#endAsCancelled() : failure;
  }

  #endAsCancelled() {
    this.#record.end({ tag: "cancelled" }, this.#now);
    return undefined;
  }

  /** Whether the function has got a signal, and has not acted since. */
  #holdsSignal() {
    const { journal } = this.#record;
    const lastAction = journal.findLastIndex(({ commands }) => commands !== "nothing");
    return journal.slice(lastAction + 1).some(({ due }) => due?.outcome?.tag === "received");
  }

  /** @type {(problem: Problem) => Due[]} The recorded failures that an error quotes, latest first. */
  #findQuoted(problem) {
    return this.#record.journal.flatMap(({ due }) => (due && quotes(problem, due.outcome) ? due : [])).reverse();
  }

  /**
   * Removes an outcome from the journal and opens its operation again, unless the function has acted on it.
   * @param {Due} due
   */
  async #retract(due) {
    const record = this.#record;
    const { open } = due;
    const commands = record.journal.find((entry) => entry.due === due)?.commands;
    if (open.isAbandoned || (commands !== "nothing" && commands !== `abandon (${open.id})`)) return false;
    const journal = record.journal.filter((entry) => entry.due !== due);
    if (!(await this.#replay(journal)).fits) return false;
    record.journal = journal;
    record.operations.set(open.id, open);
    return true;
  }
}
