// The public interface of a service.

import { checkMembers } from "./checks.js";
import { Database } from "./database.js";
import { readRunOptions } from "./run-options.js";
import { NOT_RUNNING, Runner } from "./runner.js";
import { listenForSignals } from "./signals.js";

/** @import * as api from "./index.js" */

/** @type {(options: api.ServiceOptions) => api.Service} */
export function createService(options) {
  checkMembers("options", options, ["handlers", "databases"]);
  const { handlers, databases } = options;
  if (Object(handlers) !== handlers || Object.values(handlers).some((handler) => typeof handler !== "function")) {
    throw new TypeError("handlers must be an object with a function for each message type");
  }
  if (databases !== undefined && !(Array.isArray(databases) && databases.every((each) => each instanceof Database))) {
    throw new TypeError("databases must be a list of adapters, such as postgresql.pg(pool)");
  }

  /** @type {Runner | undefined} */
  let latest;

  return {
    async run(runOptions) {
      const settings = readRunOptions(runOptions);
      const types = Object.keys(handlers);
      if (handlers["*"] && !types.includes("*")) types.push("*");
      if (types.length === 0)
        throw new TypeError("handlers has no function of its own, so the worker would get nothing");
      if (latest && !latest.hasEnded)
        throw new Error("the service is running already; for a second worker, call createService again");
      if (settings.signal?.aborted) return;

      const runner = (latest = new Runner(handlers, types, databases, settings));
      const stop = () => runner.stop();
      const stopListening = listenForSignals(settings.stopSignals, stop);
      settings.signal?.addEventListener("abort", stop);
      try {
        const crash = await runner.ended;
        if (crash) throw crash;
      } finally {
        settings.signal?.removeEventListener("abort", stop);
        stopListening();
      }
    },

    async stop() {
      latest?.stop();
      await latest?.ended;
    },

    health: () => latest?.health() ?? { ...NOT_RUNNING },
  };
}
