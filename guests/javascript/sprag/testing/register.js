// Lets Node.js load a handler: node --import ./sprag/testing/register.js --test

import { register } from "node:module";
import { format } from "node:util";

import { testConnections } from "./database.js";
import { failuresOf, fetchFromStub } from "./fetch-stub.js";
import { imports } from "./imports.js";
import { isolateRuns } from "./network.js";
import { afterJobs, installTimers, runHandler, startAwaitedTimer } from "./pending-work.js";
import { Run } from "./run.js";
import { installWorkflowGlobals, scheduler } from "./workflow-globals.js";

/** @type {(name: string, members: object) => string} */
function moduleUrl(name, members) {
  const lines = [
    `import { imports } from ${JSON.stringify(new URL("./imports.js", import.meta.url))};`,
    ...Object.keys(members).map((key) => `const _${key} = imports["${name}"].${key}; export { _${key} as ${key} };`),
  ];
  return `data:text/javascript,${encodeURIComponent(lines.join("\n"))}`;
}

const interfaces = new Map(Object.entries(imports).map(([name, members]) => [name, moduleUrl(name, members)]));
register("./resolve.js", import.meta.url, { data: { interfaces, nodeOptions: process.execArgv } });
// A test that was bundled with its handler has a source map.
process.setSourceMapsEnabled(true);

Reflect.set(globalThis, Symbol.for("sprag.runtime"), {
  format,
  scheduler,
  eventLoop: {
    afterJobs,
    getTurn: () => Run.active()?.turn ?? { origin: 0 },
    setTimeout: startAwaitedTimer,
    hasTimers: () => process.getActiveResourcesInfo().some((type) => type === "Timeout" || type === "Immediate"),
    awaitsResponse: () => false,
  },
  testConnections,
  findRun: () => Run.active() ?? {},
  sessionId: () => Run.current().message.sessionId,
  run: runHandler,
  /** @type {(name: string, text: string) => string} */
  refuse(name, text) {
    Run.isolated()?.refuse("refused", name, text);
    return text;
  },
  classifyHttpError: (/** @type {unknown} */ error) => failuresOf(Run.current()).classify(error),
});
process.env.TZ = "UTC";

// A module may keep a reference to these globals, so they are replaced before it loads. They differ only during a run.
const nodeFetch = fetch;
globalThis.fetch = (/** @type {Parameters<typeof fetch>} */ ...request) => {
  const run = Run.isolated();
  run?.refuseOutsideStep("send an HTTP request");
  if (run?.trial) {
    run.trial.effect ??= "send a request";
    // After an error, a library would retry.
    return new Promise(() => {});
  }
  return run ? fetchFromStub(run, ...request) : nodeFetch(...request);
};
isolateRuns();
installTimers();
installWorkflowGlobals();

const NodeDate = Date;
const now = () => (Run.active()?.options.now?.getTime() ?? NodeDate.now()) + (Run.isolated()?.trial?.skipped ?? 0);
const isChanged = () => Run.active()?.options.now ?? Run.isolated()?.trial;
globalThis.Date = new Proxy(NodeDate, {
  apply: () => new NodeDate(now()).toString(),
  construct: (target, values, subclass) => Reflect.construct(target, values.length ? values : [now()], subclass),
  get: (target, key) => (key === "now" && isChanged() ? now : Reflect.get(target, key)),
});

for (const method of /** @type {const} */ (["debug", "log", "info", "warn", "error"])) {
  const print = console[method];
  // The host logs standard output as info and standard error as warn.
  const level = method === "warn" || method === "error" ? "warn" : "info";
  console[method] = (...values) => {
    if (Run.isolated()?.instance?.isReplay || Run.isolated()?.trial) return;
    Run.active()?.logs.push({ level, text: format(...values) });
    print(...values);
  };
}
