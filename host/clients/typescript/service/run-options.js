// Checks the options of `run`, and fills in their defaults.

import { constants, hostname } from "node:os";
import { checkToken, checkUrl } from "../options.js";
import { selectProxy } from "../proxy.js";
import { checkDuration, checkMembers, checkName } from "./checks.js";
import { MAX_TIMER_DELAY } from "./handover.js";

/** @import * as api from "./index.js" */
/** @typedef {ReturnType<typeof readRunOptions>} Settings */

const OPTIONS = [
  ...["handler", "concurrency", "url", "token", "name"],
  ...["signal", "stopSignals", "stopTimeout", "unhealthyAfter", "log"],
];
/** The console's address under `sprag dev`. */
const DEFAULT_URL = "http://127.0.0.1:8080";

/** @param {string} name */
const canListenFor = (name) => Object.hasOwn(constants.signals, name) && name !== "SIGKILL" && name !== "SIGSTOP";

/** @param {string} line */
const logToConsole = (line) => console.error(`sprag: ${line}`);

/** @param {api.RunOptions} options */
export function readRunOptions(options) {
  checkMembers("options", options, OPTIONS);
  const { concurrency = 1, signal, stopSignals = ["SIGTERM", "SIGINT"], log = logToConsole } = options;
  const handler = checkName("handler", options.handler);
  const stopTimeout = checkDuration("stopTimeout", options.stopTimeout ?? 20_000);
  if (stopTimeout > MAX_TIMER_DELAY) throw new TypeError("stopTimeout must be at most 24 days");
  if (!Number.isSafeInteger(concurrency) || concurrency < 1)
    throw new TypeError("concurrency must be a positive integer");
  if (signal !== undefined && !(signal instanceof AbortSignal)) throw new TypeError("signal must be an AbortSignal");
  if (!Array.isArray(stopSignals) || !stopSignals.every(canListenFor)) {
    throw new TypeError("stopSignals must be a list of signals that a process can handle, such as SIGTERM");
  }
  if (typeof log !== "function") throw new TypeError("log must be a function");

  const address = checkUrl("url (or SPRAG_URL)", options.url ?? (process.env.SPRAG_URL || DEFAULT_URL));
  const url = `${address}/api/services/${encodeURIComponent(handler)}`;
  const token = options.token ?? (process.env.SPRAG_TOKEN || undefined);
  return {
    target: {
      url,
      token: token === undefined ? undefined : checkToken("token (or SPRAG_TOKEN)", token),
      proxy: selectProxy(new URL(url), process.env),
    },
    name: checkName("name", options.name ?? `${hostname()}:${process.pid}`),
    concurrency,
    signal,
    stopSignals,
    stopTimeout,
    unhealthyAfter: checkDuration("unhealthyAfter", options.unhealthyAfter ?? 30_000),
    log,
  };
}
