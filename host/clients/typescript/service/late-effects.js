// The failure of a handler that adds an effect after `once`. Its text is the only record of that effect.

import { rawMember } from "./raw-json.js";
import { failed, withResultCause } from "./results.js";

/** @import { Effect } from "./effects.js" */

const MAX_SHOWN_EFFECTS = 20;
const MAX_SHOWN_BODY = 200;

/** Describes a published message, a timer or a timer's cancellation. @param {Effect} effect */
export function describeEffect({ json }) {
  const [entity, name, type] = ["entity", "name", "type"].map((member) => rawMember(json, member));
  if (type === undefined) return `the cancellation of the timer ${name}`;
  const subject = entity === undefined ? `the timer ${name} of type ${type}` : `a message of type ${type} to ${entity}`;
  const body = rawMember(json, "data") ?? rawMember(json, "text") ?? rawMember(json, "data_base64");
  if (body === undefined) return subject;
  return `${subject} with the body ${body.length > MAX_SHOWN_BODY ? `${body.slice(0, MAX_SHOWN_BODY)}...` : body}`;
}

/** @param {string[]} descriptions */
export function afterOnce(descriptions) {
  const shown = descriptions.slice(0, MAX_SHOWN_EFFECTS);
  if (descriptions.length > shown.length) shown.push(`and ${descriptions.length - shown.length} more`);
  const text =
    "after once, a handler can only reply or hand off, because a repeat skips the job and would differ. Publish " +
    "inside the job, and set timers, cancel them or discard there too. The job may have committed. These were " +
    `refused, and a resubmission will not send them: ${shown.join("; ")}`;
  return withResultCause("after-commit", failed("after-once", text));
}
