// `process`. It has no Node version and sets `browser`, as bundlers do, so that packages take their portable path.

import { checkFunction, runScheduled } from "../errors.mjs";
import { unsupported } from "../unsupported.mjs";

/** @type {[Function, unknown[]][]} */
const ticks = [];

function runTicks() {
  for (const [callback, values] of ticks) runScheduled(callback, values);
  ticks.length = 0;
}

/** @type {(callback: Function, ...values: unknown[]) => void} */
function nextTick(callback, ...values) {
  checkFunction("callback", callback);
  if (ticks.push([callback, values]) === 1) Promise.resolve().then(runTicks);
}

let latestTime = 0;

// Packages take a reference time while they load, which is during the build. Only the wall clock spans both.
function nanoseconds() {
  const time = Math.max(latestTime, Date.now());
  // While dropped timers are tried, the clock is ahead.
  if (!host.isTryingTimers) latestTime = time;
  return BigInt(time) * 1_000_000n;
}

/** @type {(previous?: number[]) => number[]} */
function hrtime([seconds, nanos] = [0, 0]) {
  const elapsed = nanoseconds() - BigInt(seconds) * 1_000_000_000n - BigInt(nanos);
  return [Number(elapsed / 1_000_000_000n), Number(elapsed % 1_000_000_000n)];
}

/** @type {(target: object) => object} */
function withoutEvents(target) {
  const methods = ["on", "once", "off", "addListener", "prependListener", "removeListener", "removeAllListeners"];
  for (const name of [...methods, "setMaxListeners"]) Reflect.set(target, name, () => target);
  return Object.assign(target, { emit: () => false, listeners: () => [], listenerCount: () => 0 });
}

/** @type {(fd: number, level: "log" | "error") => object} */
const logStream = (fd, level) =>
  withoutEvents({
    fd,
    writable: true,
    write(/** @type {string | Uint8Array} */ chunk, /** @type {any[]} */ ...rest) {
      console[level]("%s", (typeof chunk === "string" ? chunk : new TextDecoder().decode(chunk)).replace(/\n$/, ""));
      if (typeof rest.at(-1) === "function") nextTick(rest.at(-1));
      return true;
    },
  });

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));

/** @type {(name?: string) => void} The host watches these variables for changes. Without a name, it watches all. */
function noteWorkflowRead(name) {
  if (host.isInWorkflowFunction) host.imports["sprag:handler/workflow"].noteVariableRead?.(name);
}

/** @type {(variables: object, name: string | symbol) => object} */
function observe(variables, name) {
  if (typeof name !== "string") return variables;
  // The build cannot know the result of this read.
  if (!(name in variables)) host.noteEnvironmentRead();
  noteWorkflowRead(name);
  return variables;
}

/** @type {ProxyHandler<Record<string, string>>} */
const traps = {
  get: (variables, name) => Reflect.get(observe(variables, name), name),
  has: (variables, name) => name in observe(variables, name),
  getOwnPropertyDescriptor: (variables, name) => Reflect.getOwnPropertyDescriptor(observe(variables, name), name),
  ownKeys(variables) {
    host.noteEnvironmentRead();
    noteWorkflowRead();
    return Reflect.ownKeys(variables);
  },
  deleteProperty(variables, name) {
    // The host would otherwise add the variable afterwards.
    host.noteEnvironmentRead();
    return Reflect.deleteProperty(variables, name);
  },
  set: (variables, name, value) => Reflect.set(variables, name, `${value}`),
};

const common = {
  browser: true,
  title: "sprag",
  platform: "wasi",
  arch: "wasm32",
  version: "",
  versions: {},
  release: { name: "sprag" },
  features: {},
  pid: 1,
  argv: [],
  execArgv: [],
  stdout: logStream(1, "log"),
  stderr: logStream(2, "error"),
  nextTick,
  cwd: () => "/",
  hrtime: Object.assign(hrtime, { bigint: nanoseconds }),
  uptime: () => performance.now() / 1000,
  emitWarning: (/** @type {unknown} */ warning) => console.warn(`${warning}`),
};
for (const name of ["exit", "abort", "kill", "chdir", "umask", "memoryUsage", "cpuUsage", "resourceUsage", "binding"]) {
  Reflect.set(common, name, unsupported(`process.${name}`));
}

/** Modules routinely register listeners for signals and the exit, which never fire. */
export const packageProcess = withoutEvents({ ...common, env: new Proxy(host.variables, traps) });

/** The handler's own code relies on the time zone that it sets, so that fails instead of having no effect. */
export const handlerProcess = {
  ...packageProcess,
  env: new Proxy(host.variables, {
    ...traps,
    set(variables, name, value) {
      if (name === "TZ" && value !== "UTC") throw new Error("process.env.TZ has no effect: handlers run in UTC");
      return Reflect.set(variables, name, `${value}`);
    },
  }),
};
