// Checks a message's type, ids and property names as the host does, so that a job with a bad one does not commit.

import { rawMember } from "./raw-json.js";

/** @import { Effect } from "./effects.js" */
/** @import { ServiceEvent } from "./event.js" */
/** @import { Destinations } from "./limits.js" */

const MAX_LENGTHS = { id: 512, session: 128, correlation_id: 128, content_type: 128, name: 128 };
const MAX_PROPERTY_NAME_BYTES = 256;
const CONTROL = /\p{Cc}/u;

/** @type {(effect: Effect, event: ServiceEvent, destinations: Destinations) => string | undefined} */
export function findHeaderProblem({ member, entity, json }, { attributes }, destinations) {
  if (member === "handoff") return undefined;
  const { needs_session = [], needs_namespace, reserved_properties = [] } = destinations;
  /** @type {(name: string) => any} */
  const read = (name) => JSON.parse(rawMember(json, name) ?? "null");

  for (const [name, limit] of Object.entries(MAX_LENGTHS)) {
    const text = read(name);
    if (text !== null && (text.trim() === "" || text.length > limit || CONTROL.test(text))) {
      return `a message's ${name} must have 1 to ${limit} characters, and no control characters`;
    }
  }
  for (const name of Object.keys(read("properties") ?? {})) {
    if (Buffer.byteLength(name) > MAX_PROPERTY_NAME_BYTES || CONTROL.test(name)) {
      return `a property's name must have 1 to ${MAX_PROPERTY_NAME_BYTES} bytes, and no control characters`;
    }
    if (reserved_properties.includes(name) && !Object.hasOwn(attributes.properties, name)) {
      return `the property ${name} is reserved for the host; rename it`;
    }
  }
  const hasSession = Boolean(read("session") ?? attributes.session);
  if (member === "timers" && !read("cancel") && !hasSession) {
    return "a timer needs a session, but this message has none; send it with one, or publish with `at`";
  }
  if (entity !== undefined && needs_session.includes(entity) && !hasSession) {
    return `${JSON.stringify(entity)} requires sessions, but this message has none to pass on; publish with a session`;
  }
  if (member === "publish" && needs_namespace && !/[.:]/.test(read("type"))) {
    return `the type ${read("type")} has no namespace, so MassTransit would skip the message; use the full .NET name`;
  }
  return undefined;
}
