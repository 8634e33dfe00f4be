// Hand-written bindings for the three imports that a workflow's usual tasks call, and the entry into its later tasks.

import { TextSlot, bytes, finishCall, free, freeList, hooks, imports, takeText, words } from "./abi.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const { workflow } = imports;

/** The cases of the contract's `task-kind`. */
const TASK_KINDS = ["start", "run-step", "returned", "other"];
/** The offset of `event-type` in the contract's `message`. A later task's message has no other content. */
const EVENT_TYPE = 20;

const slot = new TextSlot(4096);
/** The SDK reads it before the next task, so one object serves all. */
const summary = { kind: "", id: 0, text: "" };

export const bindings = {
  getTaskSummary() {
    const result = workflow.getTaskSummary();
    summary.kind = TASK_KINDS[bytes[result]];
    summary.id = words[(result >> 2) + 1];
    summary.text = takeText(result + 8);
    free(result);
    host.isInWorkflowFunction = summary.kind !== "run-step";
    return summary;
  },

  /** @type {(id: number, scope: number, name: string) => void} */
  openStep(id, scope, name) {
    hooks.beforeImport?.();
    const length = slot.write(name);
    workflow.openStep(id, scope, slot.address, length);
    if (slot.address !== slot.home) finishCall(0);
  },

  /** @param {string} text */
  returnJson(text) {
    hooks.beforeImport?.();
    const length = slot.write(text);
    workflow.returnJson(slot.address, length);
    if (slot.address !== slot.home) finishCall(0);
  },
};

/** @type {() => unknown} */
let runLaterTask;

/** @param {number} message */
function enterLaterTask(message) {
  freeList(message + EVENT_TYPE);
  return runLaterTask();
}

/**
 * Until the host restores the instance, it calls `handle` only for the same workflow. Those calls need no routing.
 * @param {() => unknown} callback
 */
export function continueWith(callback) {
  runLaterTask = callback;
  host.setShortcut(enterLaterTask);
}
