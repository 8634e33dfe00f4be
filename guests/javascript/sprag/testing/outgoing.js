// The fake of sprag:handler/outgoing.

import { MAX_MILLIS, Run } from "./run.js";
import { Content, fromVariant, hostError } from "./values.js";

/** @typedef {{ name: string, value: import("./values.js").Variant }} Property */
/** @typedef {Omit<import("./index.js").Published, "properties"> & { properties: Property[] }} Outgoing */

// Producers also use these reserved names. The host drops them from a forwarded message instead of rejecting it.
const FORWARDABLE = /^(RetryCount|DeadLetterReason|DeadLetterErrorDescription)$/;
const RESERVED =
  /^((Inbox|BlockedBy)MessageId|OriginalSessionId|DeferralSequence|Sprag(ActionId|Place|Hops|Signal|Signature|Timer|Call|RequestId|Workflow))$/;
const CONTROL_TYPE =
  /^((Retry|Resubmission|Skip|Handoff(Completed|Failed)|(Skip|Mend)Session|ProcessDeferred)Request|HandoffExpired)$/;
// The reply-to address of a call or a query.
const CALLER = "$caller";
// A longer chain of messages is a loop, unless a timer in it has this delay in milliseconds.
const MAX_HOPS = 32;
const RECURRING_DELAY = 1000;
const MAX_LENGTHS = /** @type {const} */ ([
  ["messageId", 512],
  ["sessionId", 128],
  ["correlationId", 128],
  ["contentType", 128],
]);

/** @type {(message: Outgoing, at?: bigint) => string} */
export function publish(message, at) {
  const run = Run.current();
  if (message.entity === CALLER) {
    checkCaller(run, at);
  } else if (run.options.destinations?.includes(message.entity) === false) {
    checkLimits(run, message);
    const text = `${message.entity} is not one of the test host's destinations`;
    run.deniedDestination ??= text;
    throw hostError("not-allowed", text);
  }
  nextHop(run);
  const published = build(run, message, at);
  run.published.push(published);
  return published.messageId;
}

export { publish as schedule };

/** @type {(message: Outgoing, replyTo: { entity: string, sessionId?: string }, at?: bigint) => string} */
export function publishRequest(message, { entity, sessionId }, at) {
  checkText("a reply-to address", entity, 260);
  checkText("a reply-to session id", sessionId, 128);
  if (entity.startsWith(CALLER)) throw hostError("invalid", `a reply-to address cannot be ${CALLER}`);
  return publish({ ...message, replyTo: entity, replyToSessionId: sessionId ?? Run.current().message.sessionId }, at);
}

/** @type {(content: Outgoing) => string} */
export function reply(content) {
  const run = Run.current();
  const { replyTo = "", replyToSessionId, correlationId, messageId } = run.message;
  const path = replyTo.trim().replace(/^[^?]*?:\/\/[^/?]*|\?.*/g, "");
  const entity = path.replace(/^\/+|\/+$/g, "");
  if (entity === CALLER) {
    checkCaller(run);
  } else if (entity === "" || run.options.destinations?.includes(entity) === false) {
    throw hostError("invalid", "cannot reply: the reply-to address is missing or not allowed");
  }
  nextHop(run);
  const published = build(run, { ...content, entity });
  published.sessionId = replyToSessionId || published.sessionId;
  published.correlationId ||= correlationId || messageId;
  run.published.push(published);
  return published.messageId;
}

/** @type {(run: Run, at?: bigint) => void} */
function checkCaller(run, at) {
  if (run.message.replyTo === CALLER && at === undefined && run.published.every((it) => it.entity !== CALLER)) return;
  const text = "only a call or a query can reply to $caller, once and without a schedule";
  run.deniedDestination ??= text;
  throw hostError("not-allowed", text);
}

/** @type {(run: Run, text?: string) => number} Returns the hop count of a message that the run sends. */
function nextHop(run, text = `the message has passed through ${MAX_HOPS} handlers, which indicates a loop`) {
  const hops = run.timerHops.get(run.message.messageId) ?? 0;
  if (hops < MAX_HOPS) return hops + 1;
  run.deniedDestination ??= text;
  throw hostError("not-allowed", text);
}

/** @type {(name: string, delay: bigint, content: Outgoing) => void} */
export function setTimer(name, delay, content) {
  if (delay > MAX_MILLIS || content.eventType.trim() === "") {
    throw hostError("invalid", "a timer needs an event type and a delay of at most 3650 days");
  }
  const run = Run.current();
  if (!run.message.sessionId) {
    throw hostError(
      "invalid",
      "a timer needs a session, but this message has no session id; send it with one, or use `schedule`",
    );
  }
  const refusal = `a timer may recur ${MAX_HOPS} times with a delay under 1 s; use a longer delay to recur forever`;
  const hops = delay < RECURRING_DELAY ? nextHop(run, refusal) : 0;
  const message = build(run, { ...content, entity: run.options.endpoint ?? "test" }, BigInt(Date.now()) + delay);
  cancelTimer(name);
  run.timerHops.set(message.messageId, hops);
  run.timers.push({ name, message });
  run.timers.sort((a, b) => Number(a.message.at) - Number(b.message.at));
}

/** @param {string} name */
export function cancelTimer(name) {
  checkText("a timer name", name, 128);
  const run = Run.current();
  run.timers = run.timers.filter((it) => it.name !== name || it.message.sessionId !== run.message.sessionId);
}

/**
 * Validates a message, counts it towards the run's limits and fills in the defaults.
 * @type {(run: Run, message: Outgoing, at?: bigint) => import("./index.js").Published}
 */
function build(run, message, at) {
  const size = checkLimits(run, message);
  const received = run.message.properties ?? {};
  const properties = message.properties.filter(({ name }) => !(FORWARDABLE.test(name) && name in received));
  properties.forEach(checkProperty);
  for (const [field, max] of MAX_LENGTHS) checkText(field, message[field], max);
  const inherited = Buffer.byteLength(run.message.correlationId ?? "") <= 128 ? run.message.correlationId : undefined;
  const { body, ...fields } = message;
  const published = Object.assign(new Content(body), fields, {
    messageId: message.messageId ?? `${run.message.eventId}-${run.messages}`,
    sessionId: message.sessionId ?? run.message.sessionId,
    correlationId: message.correlationId ?? inherited,
    properties: Object.fromEntries(properties.map(({ name, value }) => [name, fromVariant(value)])),
    at: at === undefined ? undefined : new Date(Number(at)),
  });
  run.outputBytes += size;
  run.messages += 1;
  return published;
}

/** @type {(field: string, text: string | undefined, max: number) => void} */
function checkText(field, text, max) {
  if (text !== undefined && (/^\p{White_Space}*$|\p{Cc}/u.test(text) || text.length > max)) {
    throw hostError("invalid", `${field} must not be blank, contain control characters or exceed ${max} characters`);
  }
}

/**
 * Returns the size that counts towards the run's output.
 * @type {(run: Run, message: Outgoing) => number}
 */
function checkLimits(run, message) {
  const { body, entity, eventType, properties } = message;
  const parts = [
    ...[body, entity, eventType, eventType],
    ...MAX_LENGTHS.map(([field]) => message[field] ?? ""),
    ...properties.flatMap(({ name, value }) => [name, value.val]),
  ];
  const size = parts.reduce((sum, part) => sum + (part?.length === undefined ? 8 : Buffer.byteLength(part)), 64);
  for (const [name, actual, limit] of [
    ["body size", body.length, run.limits.body],
    ["number of published messages", run.messages + 1, run.limits.outgoing],
    ["number of properties", properties.length, 1000],
    ["size of published messages and state writes", run.outputBytes + size, run.limits.outgoingBytes],
  ]) {
    if (actual <= limit) continue;
    run.exceededLimit ??= `the ${name} is ${actual}; the limit is ${limit}`;
    throw hostError("too-much", run.exceededLimit);
  }
  return size;
}

/** @param {Property} property */
function checkProperty({ name, value: { tag, val } }) {
  if (name === "" || Buffer.byteLength(name) > 256 || /\p{Cc}/u.test(name)) {
    throw hostError("invalid", "a property name must have 1 to 256 bytes and no control characters");
  }
  if (RESERVED.test(name) || FORWARDABLE.test(name) || (name === "MessageType" && CONTROL_TYPE.test(val))) {
    throw hostError("invalid", `property ${name} is reserved for the host`);
  }
  if (tag === "uuid" && !/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(val)) {
    throw hostError("invalid", `property ${name} is not a valid UUID`);
  }
}
