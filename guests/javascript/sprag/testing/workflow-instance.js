// An instance of a workflow's function, and the fake of sprag:handler/workflow.

import { createHash } from "node:crypto";

import { parse } from "../exact-json.js";
import { Run } from "./run.js";

/** @import { Variant } from "./values.js" */

const MAX_PROGRESS = 64 << 10;

/** @type {Map<string, string[]> | undefined} Set during `describe`. */
let declarations;

/** What the SDK passes to the host during one task. */
export class Instance {
  /** @type {Run | undefined} Set during a try. The step's code runs in the asynchronous context of `run`. */
  stepRun;
  /** @type {Variant | undefined} */
  task;
  isReplay = false;
  /** @type {Variant[]} */
  requests = [];
  /** @type {{ body: Uint8Array } | undefined} */
  stepResult;
  /** @type {{ data?: string, signal?: number } | undefined} */
  errorDetails;
  /** @type {number[]} The operations that have caused the function's error. */
  causes = [];
  /** @type {string | undefined} Of the outcome that the function has just got. */
  errorData;
  /** @type {{ kind: string, text: string } | undefined} Fails the function, even if it catches the error. */
  problem;
  /** @type {unknown[]} */
  progress = [];
  #seed;
  #draws = 0;

  /**
   * @param {Run} run The run of all the function's tasks.
   * @param {string} seed
   */
  constructor(run, seed) {
    this.run = run;
    this.#seed = seed;
  }

  /** @type {() => Buffer} The function's next 32 random bytes. */
  draw() {
    return createHash("sha256").update(`${this.#seed}/${this.#draws++}`).digest();
  }
}

/**
 * Calls `describe`. Returns the handler's event types, and each workflow's type with those of its signals.
 * @type {(handler: import("./index.js").Handler) => { eventTypes: string[], workflows: [string, string[]][] }}
 */
export function describeHandler(handler) {
  declarations = new Map();
  try {
    return { eventTypes: handler.describe().eventTypes, workflows: [...declarations] };
  } finally {
    declarations = undefined;
  }
}

/** @type {() => Instance} */
export function currentInstance() {
  const { instance } = Run.current();
  if (!instance) throw new Error("this run is not a workflow's");
  return instance;
}

export const workflowImport = {
  /** @type {(eventType: string, receives: string[]) => void} */
  declare(eventType, receives) {
    declarations?.set(eventType, receives);
  },
  getTask: () => currentInstance().task,
  getTaskSummary() {
    const { tag, val } = /** @type {Variant} */ (currentInstance().task);
    return { kind: tag === "resume" ? "other" : tag, id: val?.id ?? 0, text: val?.key ?? "" };
  },
  /** @param {Variant} request */
  addRequest(request) {
    currentInstance().requests.push(request);
  },
  /** @type {(id: number, note: string) => void} */
  addNote(id, note) {
    currentInstance().requests.push({ tag: "note", val: { id, note } });
  },
  getUndo: () => currentInstance().task?.val?.undo,
  /** @type {(id: number, scope: number, name: string) => void} */
  openStep(id, scope, name) {
    const val = { member: { id, scope, cancellable: true }, operation: { tag: "step", val: { name } } };
    currentInstance().requests.push({ tag: "open", val });
  },
  /** @param {string} text */
  returnJson(text) {
    const instance = currentInstance();
    const value = text === "" ? undefined : { contentType: "application/json", body: new TextEncoder().encode(text) };
    if (instance.stepRun) instance.stepResult = value;
    else instance.requests.push({ tag: "end", val: { tag: "returned", val: value } });
  },
  /** @param {Instance["errorDetails"]} details */
  describeError(details) {
    currentInstance().errorDetails = details;
  },
  /** @param {Uint32Array} operations */
  reportCauses(operations) {
    currentInstance().causes = [...operations];
  },
  errorData: () => currentInstance().errorData,
  /** @param {string} eventType */
  getProgress(eventType) {
    const run = Run.current();
    run.refuseOutsideStep("read a workflow's progress");
    return run.getProgress(eventType);
  },
  /** @param {{ body: Uint8Array }} value */
  reportProgress({ body }) {
    if (body.length > MAX_PROGRESS) {
      const text = `the step's progress has ${body.length} bytes; the limit is ${MAX_PROGRESS}`;
      Run.current().exceededLimit ??= text;
      throw new Error(text);
    }
    currentInstance().progress.push(parse(new TextDecoder().decode(body)));
  },
  // A try takes no time, so no query runs during one.
  getStepProgress: () => [],
};
