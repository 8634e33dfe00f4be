// The test host's workflows in edition 2026.

export { promiseHooks } from "./promise-hooks.js";
export { Workflows, workflowImport } from "./workflows.js";
