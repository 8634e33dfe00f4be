// The workflow suite's `SqlScript` in JavaScript. ../README.md specifies it.

import { context, failed, handler, publish } from "./sprag/index.js";
import * as sql from "./sprag/sql.js";
import { workflow } from "./sprag/workflow.js";

export const { describe, handle } = handler({
  SqlScript: workflow(async (w, message) => {
    const node = message.json();
    if (node.outside === "sql") return void sql.database("embedded").execute("SELECT 1");
    return w.step(node.step, () => runActions(node));
  }),
});

/** @type {(node: Record<string, any>) => unknown} */
function runActions(node) {
  const { value = null } = node;
  sql.database("embedded").execute(node.sql);
  if ("publish" in node) publish({ entity: "out", eventType: node.publish, json: value });
  if (context.attempt() <= (node.errors ?? 0)) throw new Error(`try ${context.attempt()} fails`);
  if ("fail" in node) throw failed(node.fail);
  return value;
}
