// Continues a message's trace in the application's OpenTelemetry SDK.

import { isFailure } from "./results.js";

/** @import { ServiceEvent } from "./event.js" */
/** @import { JobResult } from "./results.js" */

/** Every 1.x copy of `@opentelemetry/api` finds the SDK here. Importing that package would make it a dependency. */
const REGISTRY = Symbol.for("opentelemetry.js.api.1");
const SPAN_KIND_CONSUMER = 4;
const STATUS_ERROR = 2;
const GETTER = { keys: Object.keys, get: Reflect.get };

/**
 * Runs the job in a span, if the application has registered an SDK.
 * @type {(event: ServiceEvent, job: () => Promise<JobResult>) => Promise<JobResult>}
 */
export async function traceJob({ attributes: { id, endpoint, traceparent, tracestate } }, job) {
  const { trace, context, propagation } = Reflect.get(globalThis, REGISTRY) ?? {};
  if (!trace || !context) return job();

  const parent = propagation?.extract(context.active(), { traceparent, tracestate }, GETTER) ?? context.active();
  const options = {
    kind: SPAN_KIND_CONSUMER,
    // The active context is that of the call of `run`, whose span is not the job's parent.
    root: parent === context.active(),
    attributes: {
      "messaging.system": "sprag",
      "messaging.operation.name": "process",
      "messaging.operation.type": "process",
      "messaging.destination.name": endpoint,
      "messaging.message.id": id,
    },
  };
  /** @param {any} span */
  async function runInSpan(span) {
    try {
      const result = await job();
      if (isFailure(result)) span.setAttribute("error.type", result.result).setStatus({ code: STATUS_ERROR });
      return result;
    } finally {
      span.end();
    }
  }
  return trace.getTracer("@sprag/client").startActiveSpan(`process ${endpoint}`, options, parent, runInSpan);
}
