// Checks a result and its messages against the limits that the host has announced.

import { findHeaderProblem } from "./headers.js";

/** @import { ServiceEvent } from "./event.js" */
/** @import { Effect } from "./effects.js" */
/** @import { JobResult } from "./results.js" */
/**
 * @typedef {object} Destinations Where one endpoint's messages can go.
 * @property {Record<string, number>} entities Each entity's largest message, in bytes.
 * @property {string[]} unchecked The prefixes of entities on remote brokers.
 * @property {number} max_message_bytes
 * @property {number} max_total_bytes
 * @property {number} [timer_bytes]
 * @property {string[]} [needs_session]
 * @property {boolean} [needs_namespace]
 * @property {string[]} [reserved_properties]
 */
/** @typedef {{ max_result_bytes: number, max_messages: number, destinations?: Record<string, Destinations> }} Limits */

/** @type {(run: string, result: JobResult) => string} */
export function writeResultFrame(run, { json, isRepeat, cause }) {
  const head = JSON.stringify({ frame: "result", run, repeat: isRepeat || undefined, cause });
  return `${head.slice(0, -1)},"result":${json}}`;
}

/** @type {(frame: string, messageCount: number, limits: Limits) => string | undefined} */
export function findResultProblem(frame, messageCount, { max_result_bytes: maxBytes, max_messages: maxMessages }) {
  const has = "the job's result has";
  if (messageCount > maxMessages) {
    return `${has} ${messageCount} messages, and the limit is ${maxMessages}; send fewer, or raise limits.outgoing`;
  }
  const bytes = Buffer.byteLength(frame);
  if (bytes <= maxBytes) return undefined;
  return `${has} ${bytes} bytes, and the limit is ${maxBytes}; send less, or raise limits.outgoing_bytes`;
}

/** @type {(effect: Effect, destinations: Destinations) => string | undefined} */
function findMessageProblem({ member, entity, size }, { entities, unchecked, max_message_bytes, timer_bytes }) {
  const isListed = entity !== undefined && Object.hasOwn(entities, entity);
  if (entity !== undefined && !isListed && !unchecked.some((prefix) => entity.startsWith(prefix))) {
    const name = JSON.stringify(entity);
    return `the job publishes to ${name}, which is no queue or topic that it can reach; correct the name, or create it`;
  }
  if (!size) return undefined;

  const bytes = size.body + size.properties;
  const subject = { reply: "the reply", timers: "a timer's message" }[/** @type {string} */ (member)];
  /** @type {(limit: number, setting: string) => string} */
  const describe = (limit, setting) =>
    `${subject ?? `a message to ${JSON.stringify(entity)}`} has ${bytes} bytes, and the limit is ${limit}; ` +
    `send less, or raise ${setting}`;
  if (isListed && bytes > entities[entity]) return describe(entities[entity], "that entity's max_message_size");
  if (member === "timers" && timer_bytes !== undefined && bytes > timer_bytes) {
    return describe(timer_bytes, "the max_message_size of the endpoint's source");
  }
  return bytes > max_message_bytes ? describe(max_message_bytes, "limits.body") : undefined;
}

/** @type {(effects: Effect[], event: ServiceEvent, destinations: Destinations) => string | undefined} */
export function findDestinationProblem(effects, event, destinations) {
  let total = 0;
  for (const effect of effects) {
    const problem = findMessageProblem(effect, destinations) ?? findHeaderProblem(effect, event, destinations);
    if (problem) return problem;
    total += effect.size?.body ?? 0;
  }
  if (total <= destinations.max_total_bytes) return undefined;
  return (
    `the job's messages have ${total} bytes together, and the limit is ${destinations.max_total_bytes}; ` +
    "send less, or raise limits.outgoing_bytes"
  );
}
