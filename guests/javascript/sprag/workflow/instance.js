// Keeps a workflow's execution between the host's calls, and refuses the language's races in its function.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import { Execution } from "./execution.js";
import { scheduler } from "./scheduler.js";

/** @import { Message } from "../index.js" */
/** @import { Scope } from "./scope.js" */

const ALTERNATIVES =
  "To wait for one of several signals or a time, use w.receive(types, { timeout }). " +
  "To stop work at a deadline, use w.scope(work, { timeout }). " +
  "To take the first of several results, or to act while work continues, use w.wait(promises, { timeout })";

/** @type {{ execution?: Execution }} */
const component = { execution: undefined };

/** @type {() => typeof component | undefined} */
const findInstance = scheduler.findInstance ?? (() => component);

/**
 * Does the host's next task, and returns the result of `handle`.
 * @param {(execution: Execution, message: Message, scope: Scope) => unknown} run Calls the workflow's function.
 * @param {() => Message} readMessage
 * @param {(error: unknown) => never} fail
 */
export function handleTask(run, readMessage, fail) {
  const instance = findInstance();
  if (!instance) throw new Error("a workflow was called outside the test host; use TestHost.deliver()");
  const { tag, val } = host.getTask();
  if (tag === "start") {
    const message = readMessage();
    const execution = new Execution(fail);
    instance.execution = execution;
    return execution.start((scope) => run(execution, message, scope));
  }
  const { execution } = instance;
  if (!execution) throw new Error(`the host sent the task ${tag} before the workflow's start`);
  return tag === "resume" ? execution.resume(val.id, val.outcome) : execution.runStep(val.id, val.key);
}

// A race leaves its losers open, and a losing receive would take a signal that no code reads.
for (const name of /** @type {const} */ (["race", "any"])) {
  const text = `Promise.${name} is not available in a workflow's function, because its losers would continue unseen`;
  const value = new Proxy(Promise[name], {
    apply(race, type, values) {
      const execution = findInstance()?.execution;
      if (execution?.isInFunction) throw execution.refuse(new TypeError(`${text}. ${ALTERNATIVES}`));
      return Reflect.apply(race, type, values);
    },
  });
  Object.defineProperty(globalThis.Promise, name, { value });
}
