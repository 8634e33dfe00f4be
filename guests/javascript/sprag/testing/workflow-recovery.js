// What follows when a workflow's function fails: the rejection of a signal, a cancellation or a resubmission.

/** @import { Variant } from "./values.js" */
/** @import { Due } from "./workflow-agenda.js" */
/** @import { Entry, Problem, WorkflowRecord } from "./workflow-record.js" */

/** @typedef {() => Promise<boolean>} Fits Replays the record's journal, and tells whether the function fits it. */

/** @type {(problem: Problem, outcome: Variant | undefined) => boolean} */
const quotes = (problem, outcome) => outcome?.tag === "failed" && problem.text.includes(outcome.val.text);

/**
 * The function gets an operation's exact error, but an operator also needs the operation's name.
 * @type {(record: WorkflowRecord, offered: Due | undefined, problem: Problem) => string}
 */
export function describeFailure(record, offered, { kind, text }) {
  const ended = [...record.journal.map(({ due }) => due), offered];
  const source = ended.findLast((due) => due?.outcome?.val?.kind === kind && due.outcome.val.text === text);
  return source && !text.startsWith(`${source.open.name}: `) ? `${source.open.name}: ${text}` : text;
}

/**
 * Removes an outcome from the journal and opens its operation again, unless the function has acted on it.
 * @type {(record: WorkflowRecord, entry: Entry, fits: Fits) => Promise<boolean>}
 */
async function retract(record, entry, fits) {
  const { journal } = record;
  const open = entry.due?.open;
  if (!open || open.isAbandoned || !["nothing", `abandon (${open.id})`].includes(entry.commands ?? "")) return false;
  record.journal = journal.filter((other) => other !== entry);
  if (!(await fits())) {
    record.journal = journal;
    return false;
  }
  record.operations.set(open.id, open);
  return true;
}

/**
 * Opens the operations again whose recorded failures the function has raised later, as after `Promise.allSettled`.
 * @type {(record: WorkflowRecord, problem: Problem, fits: Fits) => Promise<Due[]>}
 */
export async function retractFailures(record, problem, fits) {
  const retracted = [];
  for (const entry of record.journal.toReversed()) {
    if (!entry.due || !quotes(problem, entry.due.outcome)) continue;
    if (await retract(record, entry, fits)) retracted.unshift(entry.due);
  }
  return retracted;
}

/**
 * Makes the signal of the receive `id`, or else the offered one, a dead letter. False if the workflow has to fail.
 * @type {(record: WorkflowRecord, id: number | undefined, reason: string, fits: Fits) => Promise<boolean>}
 */
export async function rejectSignal(record, id, reason, fits) {
  let outcome = record.failedOn?.outcome;
  if (id !== undefined && id !== record.failedOn?.open.id) {
    const entry = record.journal.find(({ due }) => due?.open.id === id);
    outcome = entry && (await retract(record, entry, fits)) ? entry.due?.outcome : undefined;
  }
  if (outcome?.tag !== "received") return false;
  record.deadLetter(outcome, reason);
  return true;
}

/**
 * Throws a pending cancellation at the await on which the function has failed. False if that is a failed step which is
 * not cancellable.
 * @type {(record: WorkflowRecord, problem: Problem, now: number, fits: Fits) => Promise<boolean>}
 */
export async function interrupt(record, problem, now, fits) {
  const retracted = await retractFailures(record, problem, fits);
  const due = retracted[0] ?? record.failedOn ?? record.journal.at(-1)?.due;
  if (!due) {
    record.end({ tag: "cancelled" }, now);
    return true;
  }
  const { tag, val } = due.open.operation;
  if (tag === "step" && !val.cancellable && due.outcome?.tag === "failed") return false;
  record.journal = record.journal.filter((entry) => entry.due !== due);
  record.operations.set(due.open.id, { ...due.open, isInterrupted: true });
  record.raiseCancellation();
  return true;
}
