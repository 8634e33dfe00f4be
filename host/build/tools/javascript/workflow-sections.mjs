// Tells the other scripts whether a workflow's function is running, as opposed to a step, a plain handler or top-level
// code. It watches the calls of `get-task`, as workflow-bindings.mjs does for `get-task-summary`. The host undoes the
// change before the instance runs anything else.

/**
 * Keeps `host.isInWorkflowFunction` current. Runs inside the engine, from its source text, so it can use nothing else in
 * this module.
 * @param {any} host The object that the bindings share with Sprag's scripts.
 * @param {any} workflow The functions of the `workflow` interface, before the SDK imports them.
 */
export function trackSections(host, workflow) {
  const { getTask } = workflow;
  host.isInWorkflowFunction = false;
  workflow.getTask = () => {
    const task = getTask();
    host.isInWorkflowFunction = task.tag !== "run-step";
    return task;
  };
}
