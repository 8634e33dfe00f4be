// Message handlers for Sprag, in JavaScript. `sprag new --lang javascript` writes a copy of this directory into the new project.
//
//   import { handler, discard, failed, publish } from './sprag/index.js';
//
//   export const { describe, handle } = handler({
//     PaymentRequested(message) {
//       const payment = message.json();
//       if (payment.cents > 50000) throw failed('card-declined', `card of ${payment.customer} was declined`);
//       publish({ entity: 'shipping', eventType: 'ShipmentRequested', json: { order: payment.order } });
//     },
//   });
//
// Published messages, timers, state writes and SQL take effect only if the run succeeds, in one commit with the record
// that the message was processed. A failed run has nothing to undo, and the same message may be run again.

import * as contextImport from 'sprag:handler/context@0.1.7';
import * as envelope from 'sprag:handler/envelope@0.1.7';
import { write } from 'sprag:handler/log@0.1.7';
import * as outgoing from 'sprag:handler/outgoing@0.1.7';

import * as check from './arguments.js';
import { direct } from './direct.js';
import { JsonNumber } from './exact-json.js';
import { forgetReadNumbers, parseJson as readJson } from './json.js';
import { classifyNetworkError, describeError, findResponse, withCauses } from './library-errors.js';
import { attributeError } from './message-errors.js';
import { enterSession } from './session.js';
import { announceEffect, beginSqlScope, endSqlScope } from './sql-scope.js';

// The SDK's JSON, for text that does not pass through it, such as the bodies of `fetch`.
export { JsonNumber };

export function parseJson(json, ...extra) {
  check.noMoreArguments('parseJson(json)', extra);
  return readJson(json);
}

export function stringifyJson(value, ...extra) {
  check.noMoreArguments('stringifyJson(value)', extra);
  return check.toJson('value', value);
}

// `sprag build` provides Node's formatting and detects unhandled rejections. Other toolchains get the fallback.
const runtime = globalThis[Symbol.for('sprag.runtime')] ?? { format: (...values) => values.join(' '), run: (f) => f() };

// The base of what `workflow()` returns. A handler without workflows bundles none of their code.
export class WorkflowDefinition {}

// Builds the component's exports from one function or workflow per event type. `'*'` matches types that no other
// handler claims.
export function handler(functions, ...extra) {
  check.noMoreArguments('handler(functions)', extra);
  if (typeof functions !== 'object') throw check.wrongType('the argument of handler()', 'an object', functions);
  const workflows = new Map(Object.entries(functions).filter(([, value]) => value instanceof WorkflowDefinition));
  const signals = signalTypes(functions, workflows);
  const eventTypes = [...Object.keys(functions), ...signals];
  const exports = {
    describe() {
      for (const [eventType, workflow] of workflows) workflow.declare(eventType);
      return { eventTypes };
    },
    handle(raw) {
      const run = Object.hasOwn(functions, raw.eventType) ? functions[raw.eventType] : functions['*'];
      // Only a workflow's first task has its message.
      if (typeof run !== 'function' && run instanceof WorkflowDefinition) return run.execute(() => beginMessage(raw), fail);
      const message = beginMessage(raw);
      try {
        if (signals.size > 0 && signals.has(raw.eventType)) {
          throw failed('no-handler', `${message.eventType} is a workflow's signal, which needs an endpoint with sessions`);
        }
        if (run === undefined) throw failed('no-handler', `this handler does not claim ${message.eventType}`);
        beginSqlScope();
        const value = runtime.run(() => run(message), run, withoutPublishedId);
        // An `async` one ends when its promise does.
        return typeof value?.then === 'function' ? value.then(succeed, failRun) : successOf(value);
      } catch (error) {
        return failRun(error);
      }
    },
  };
  // With `sprag build`, `raw` then has only `eventType`, and the rest is decoded on use.
  exports.handle.takesLazyRecord = true;
  return exports;
}

/** @type {(raw: any) => Message} */
function beginMessage(raw) {
  forgetReadNumbers();
  enterSession(raw);
  return raw.toMessage?.(Message.prototype, setMembers) ?? new Message(raw, envelope.payload());
}

/** @type {(error: unknown) => never} */
function fail(error) {
  throw failureOf(endSqlScope(true) ?? error);
}

/** @type {(error: unknown) => never} */
function failRun(error) {
  const failure = findTransient(error);
  if (failure && failure !== error) log.warn(error);
  return fail(failure ?? error);
}

/** @param {unknown} value */
function succeed(value) {
  try {
    return successOf(value);
  } catch (error) {
    return fail(error);
  }
}

// The types that workflows receive, except those that also start one.
function signalTypes(functions, workflows) {
  if (workflows.has('*')) throw new TypeError("a workflow needs its own event type; '*' can only be a plain function");
  const signals = new Set();
  for (const [eventType, workflow] of workflows) {
    for (const signal of workflow.receives) {
      if (workflows.has(signal)) continue;
      if (Object.hasOwn(functions, signal)) {
        throw new TypeError(`${signal} has a plain function and is also a signal of the workflow ${eventType}; remove one`);
      }
      signals.add(signal);
    }
  }
  return signals;
}

// The key under which a message has the host's record, until all its members have been decoded.
const RECORD = Symbol.for('sprag.record');
const PAYLOAD = Symbol('payload');
const utf8Decoder = new TextDecoder('utf-8', { fatal: true });

/** @type {(message: any, raw: any, payload?: Uint8Array) => void} */
function setMembers(message, raw, payload) {
  message.messageId = raw.messageId;
  message.eventId = raw.eventId;
  message.eventType = raw.eventType;
  message.sessionId = raw.sessionId;
  message.correlationId = raw.correlationId;
  message.contentType = raw.contentType;
  message.subject = raw.subject;
  message.replyTo = raw.replyTo;
  message.enqueuedAt = new Date(Number(raw.enqueuedAt));
  // Each with its AMQP type: `[{ name, value: { tag, val } }]`. `property(name)` is simpler.
  message.properties = raw.properties;
  // The raw body, including any envelope.
  message.body = raw.body;
  message.bodyKind = raw.bodyKind;
  if (payload !== undefined) Object.defineProperty(message, PAYLOAD, { value: payload });
}

// A message, as the handler sees it. Absent fields are undefined.
export class Message {
  constructor(raw, payload) {
    setMembers(this, raw, payload);
  }

  // The business payload, without its envelope.
  payload() {
    return this[PAYLOAD] ?? this.body;
  }

  /**
   * As a method, `reply` can be type-checked against the message's declared reply.
   * @param {import('./index.js').Content} content
   */
  reply(content, ...extra) {
    return reply(content, ...extra);
  }

  // The payload as text.
  text(...extra) {
    if (extra.length > 0) check.noMoreArguments('message.text()', extra);
    try {
      return utf8Decoder.decode(this[RECORD]?.viewPayload() ?? this.payload());
    } catch (error) {
      throw attributeError(error, this);
    }
  }

  // Parses the payload as JSON. Invalid JSON fails the message as `bad-body`, unless the handler catches the error.
  json(...extra) {
    if (extra.length > 0) check.noMoreArguments('message.json()', extra);
    try {
      return readJson(this[RECORD]?.viewPayload() ?? this.payload());
    } catch (error) {
      throw attributeError(deadLetter('bad-body', `${this.eventType}: ${error.message}`), this);
    }
  }

  // The application property of this name, as the nearest JavaScript value; integers past 2^53 are BigInts.
  property(name, ...extra) {
    if (extra.length > 0) check.noMoreArguments('message.property(name)', extra);
    const record = this[RECORD];
    const text = record !== undefined && typeof name === 'string' ? record.findTextProperty(name) : null;
    if (text !== null) return text;
    const found = this.properties.find((property) => property.name === name);
    return found && plainValue(found.value);
  }
}

function plainValue({ tag, val }) {
  switch (tag) {
    case 'null':
      return null;
    case 'integer':
    case 'unsigned':
      return Number.isSafeInteger(Number(val)) ? Number(val) : val;
    case 'timestamp':
      return new Date(Number(val));
    default:
      return val;
  }
}

// Successful results: return nothing (done), or one of these.

const ended = Symbol('ended');
let lastPublishedId;

// Skips the message with a reason. Its outcome is `skipped`, and the run's effects are dropped.
export function discard(reason, ...extra) {
  check.noMoreArguments('discard(reason)', extra);
  return { [ended]: { tag: 'discard', val: check.toDisplay('reason', reason ?? '') } };
}

// An external system continues the work and settles it later; the session waits until then.
// `expectedBy`, a Date or milliseconds, is when it fails as `handoff-expired`.
export function handoff(reason, options = {}, ...extra) {
  check.noMoreArguments('handoff(reason, options)', extra);
  const { externalId, expectedBy } = check.toOptions('options', options, ['externalId', 'expectedBy']);
  const val = {
    reason: check.toDisplay('reason', reason),
    externalId: check.optional(check.toText, 'externalId', externalId),
    expectedBy: check.optional(check.toTime, 'expectedBy', expectedBy),
  };
  return { [ended]: { tag: 'handoff', val } };
}

// The host's result for a value of `discard` or `handoff`. Undefined for any other value.
export function explicitSuccess(value) {
  return value?.[ended];
}

// `() => publish(...)` returns the id of the message.
const withoutPublishedId = (value) => (value === lastPublishedId ? undefined : value);

function successOf(value) {
  const sqlFailure = endSqlScope(value instanceof Error);
  if (sqlFailure) throw sqlFailure;
  if (value === undefined || value === null) return { tag: 'done' };
  if (value[ended] !== undefined) return value[ended];
  if (value instanceof Error) throw value;
  if (withoutPublishedId(value) === undefined) return { tag: 'done' };
  throw check.wrongType("a handler's return value", 'undefined, discard(...) or handoff(...)', value);
}

// Failures: throw one of these. Any other exception is a failure of the kind `exception`, unless `fetch` caused it.

// The exception that a handler throws to fail.
export class Failure extends Error {
  constructor(tag, val, text) {
    super(text);
    this.name = 'Failure';
    this.failure = { tag, val };
    // Not enumerable, so that the JSON of the error does not repeat it.
    if (tag === 'failed') Object.defineProperty(this, 'kind', { value: val.kind, writable: true, configurable: true });
  }
}

// A temporary failure, such as an outage: the message is redelivered after at least `retryAfter` milliseconds.
export function transient(text, options = {}, ...extra) {
  check.noMoreArguments('transient(text, options)', extra);
  return new Failure('transient', { text: check.toDisplay('text', text), retryAfter: retryDelay(options) }, text);
}

// Fails the event and blocks its session. `kind` is a short, stable name that retry rules can match.
export function failed(kind, text = kind, options = {}, ...extra) {
  check.noMoreArguments('failed(kind, text, options)', extra);
  const val = { kind: check.toText('kind', kind), text: check.toDisplay('text', text), retryAfter: retryDelay(options) };
  return new Failure('failed', val, text);
}

function retryDelay(options) {
  return check.optional(check.toDuration, 'retryAfter', check.toOptions('options', options, ['retryAfter']).retryAfter);
}

// Moves the message to the dead-letter queue without a retry.
export function deadLetter(reason, text = reason, ...extra) {
  check.noMoreArguments('deadLetter(reason, text)', extra);
  return new Failure('dead-letter', { reason: check.toDisplay('reason', reason), text: check.toDisplay('text', text) }, text);
}

// Rethrows an HTTP library's error: as a transient failure if the host classifies its response so, otherwise unchanged.
// An uncaught error gets the same treatment.
//
//   await stripe.paymentIntents.create(payment).catch(rethrowHttpError);
export function rethrowHttpError(error) {
  throw findTransient(error) ?? error;
}

// The transient failure that an error is, wraps or stands for.
function findTransient(error) {
  const failure = withCauses(error).find((link) => link instanceof Failure);
  if (failure) return failure.failure.tag === 'transient' ? failure : undefined;
  const response = findResponse(error);
  return response?.isPermanent === false ? transient(response.text, { retryAfter: response.retryAfter }) : undefined;
}

const exception = (text) => ({ tag: 'failed', val: { kind: 'exception', text } });

// The host's result for an error. `unexpected` gives it for an error that is neither a Failure nor caused by a request.
export function failureOf(error, unexpected = exception) {
  if (error instanceof Failure) return error.failure;
  const request = runtime.classifyHttpError?.(error);
  if (request) {
    const { kind } = classifyNetworkError(request.code, request.detail);
    return (kind ? failed(kind, request.text) : transient(request.text)).failure;
  }
  if (!(error instanceof Error)) return unexpected(runtime.format(error));
  log.error(error);
  // The text of the engine's own errors, such as "too much recursion", says nothing about their origin.
  const place = error.name === 'InternalError' ? runtime.describePlace?.(error) : undefined;
  return unexpected(describeError(error) + (place ?? ''));
}

// Outgoing messages.

// Publishes the message when the run commits. Returns its id.
//
// `{ entity, eventType, messageId, sessionId, correlationId, contentType, replyTo, properties, json | body }`: `json` is any value, `body` a string or bytes,
// `properties` an object, or a list of `{ name, value: { tag, val } }` where the AMQP type matters.
export function publish(message, ...extra) {
  if (extra.length > 0) check.noMoreArguments('publish(message)', extra);
  return send(outgoingMessage(message), replyAddress(message));
}

// Like `publish`, but delivered at a Date, or at milliseconds since 1970.
export function schedule(message, at, ...extra) {
  check.noMoreArguments('schedule(message, at)', extra);
  return send(outgoingMessage(message), replyAddress(message), check.toTime('at', at));
}

function send(message, replyTo, at) {
  announceEffect();
  try {
    if (replyTo !== undefined) lastPublishedId = outgoing.publishRequest(withBytes(message), replyTo, at);
    else if (at !== undefined) lastPublishedId = outgoing.schedule(withBytes(message), at);
    else lastPublishedId = isDirect(message) ? direct.publish(message) : outgoing.publish(withBytes(message));
    return lastPublishedId;
  } catch (error) {
    throw toHostFailure('publish', error);
  }
}

/** @type {(message: { properties: object[] }) => boolean} */
const isDirect = (message) => direct !== undefined && message.properties.length === 0;

/** @type {(message: { body: string | Uint8Array }) => object} The generated bindings take no text as a body. */
function withBytes(message) {
  if (typeof message.body === 'string') message.body = check.toBytes('body', message.body);
  return message;
}

function replyAddress({ replyTo, bodyKind }) {
  if (replyTo === undefined || replyTo === null) return undefined;
  if (typeof replyTo === 'string') {
    // A forwarded message has its sender's address as a string, which is not passed on.
    return bodyKind === undefined ? { entity: check.toText('replyTo', replyTo) } : undefined;
  }
  const { entity, sessionId } = check.toOptions('replyTo', replyTo, ['entity', 'sessionId']);
  return {
    entity: check.toText('replyTo.entity', entity),
    sessionId: check.optional(check.toText, 'replyTo.sessionId', sessionId),
  };
}

// Publishes to the handled message's reply-to address and reply-to session, and returns the reply's id.
export function reply(content, ...extra) {
  if (extra.length > 0) check.noMoreArguments('reply(content)', extra);
  announceEffect();
  try {
    const checked = outgoingContent(content);
    return (lastPublishedId = isDirect(checked) ? direct.reply(checked) : outgoing.reply(withBytes(checked)));
  } catch (error) {
    throw toHostFailure('publish', error);
  }
}

// Delivers a message to this endpoint and session after `delay` milliseconds. Replaces the session's timer of that name.
export function setTimer(name, delay, content, ...extra) {
  check.noMoreArguments('setTimer(name, delay, content)', extra);
  const checked = [check.toText('name', name), check.toDuration('delay', delay), withBytes(outgoingContent(content))];
  callOutgoing(() => outgoing.setTimer(...checked));
}

// Cancels the session's timer of this name, if there is one.
export function cancelTimer(name, ...extra) {
  check.noMoreArguments('cancelTimer(name)', extra);
  callOutgoing(() => outgoing.cancelTimer(check.toText('name', name)));
}

/** @type {<T>(call: () => T) => T} */
function callOutgoing(call) {
  announceEffect();
  return answered('publish', call);
}

const CONTENT_KEYS = ['eventType', 'json', 'body', 'properties', 'correlationId', 'contentType'];

// The bindings ignore the members that a `content` record lacks.
function outgoingContent(content) {
  return convertMessage(check.toOptions('content', content, CONTENT_KEYS), '', false);
}

const OPTIONAL_TEXTS = ['messageId', 'sessionId', 'correlationId', 'contentType'];
const OUTGOING_KEYS = ['entity', 'eventType', 'json', 'body', 'properties', ...OPTIONAL_TEXTS, 'replyTo'];
const RECEIVED_KEYS = ['eventId', 'subject', 'enqueuedAt', 'bodyKind'];

function outgoingMessage(message) {
  // `{ ...received, entity }` forwards a message, and `json` then replaces its body.
  const isForwarded = message?.bodyKind !== undefined;
  const keys = isForwarded ? [...OUTGOING_KEYS, ...RECEIVED_KEYS] : OUTGOING_KEYS;
  return convertMessage(check.toOptions('message', message, keys), check.toText('entity', message.entity), isForwarded);
}

/** @type {(message: Record<string, any>, entity: string, isForwarded: boolean) => object} */
function convertMessage(message, entity, isForwarded) {
  const { eventType, json, body, properties, messageId, sessionId, correlationId, contentType } = message;
  const checked = {
    entity,
    eventType: check.toText('eventType', eventType),
    properties: properties === undefined ? [] : convertProperties(properties),
    body: convertBody(json, isForwarded && json !== undefined ? undefined : body),
    messageId: messageId === undefined ? undefined : check.optional(check.toText, 'messageId', messageId),
    sessionId: sessionId === undefined ? undefined : check.optional(check.toText, 'sessionId', sessionId),
    correlationId: correlationId === undefined ? undefined : check.optional(check.toText, 'correlationId', correlationId),
    contentType: contentType === undefined ? undefined : check.optional(check.toText, 'contentType', contentType),
  };
  if (json !== undefined) checked.contentType ??= 'application/json';
  return checked;
}

/** @type {(json: unknown, body: unknown) => string | Uint8Array} */
function convertBody(json, body) {
  if (json === undefined) return typeof body === 'string' ? check.toText('body', body) : (check.toBody(json, body) ?? '');
  return body === undefined ? check.toJson('json', json) : check.toBody(json, body);
}

/** @type {(properties: any) => object[]} */
function convertProperties(properties) {
  const pairs = Array.isArray(properties) ? properties.map((item) => [item?.name, item?.value]) : properties;
  return check.toEntries('properties', pairs).map(([name, value]) => {
    const label = `properties.${name}`;
    return { name, value: check.toTagged(label, propertyValue(label, value), ['unsigned']) };
  });
}

function propertyValue(name, value) {
  if (value === null) return { tag: 'null' };
  if (value instanceof Date) return { tag: 'timestamp', val: check.dateMillis(name, value) };
  if (value instanceof Uint8Array) return { tag: 'bytes', val: value };
  if (value instanceof JsonNumber) return { tag: 'text', val: value.text };
  switch (typeof value) {
    case 'boolean':
      return { tag: 'boolean', val: value };
    case 'bigint':
      return value < 2n ** 63n ? { tag: 'integer', val: value } : { tag: 'unsigned', val: value };
    case 'number':
      return Number.isSafeInteger(value) ? { tag: 'integer', val: BigInt(value) } : { tag: 'float', val: value };
    case 'string':
      return { tag: 'text', val: value };
    default:
      return value;
  }
}

// Information about the current run, and the host's log.

export const context = {
  // The endpoint's configured name.
  endpoint: () => contextImport.endpoint(),
  // The handler's configured name.
  handler: () => contextImport.handler(),
  // The event's attempt number, counted from 1.
  attempt: () => contextImport.attempt(),
  // How often the message has been delivered, counted from 1.
  deliveryCount: () => contextImport.deliveryCount(),
  // Milliseconds that are left before the run is stopped as `timeout`.
  remaining: () => Number(contextImport.remaining()),
  // W3C trace context of the message: `{ traceparent, tracestate }` or undefined.
  trace: () => contextImport.trace(),
  // The format, envelope attributes, system properties and annotations of the message being handled.
  metadata() {
    const metadata = envelope.getMetadata();
    for (const key of ['attributes', 'systemProperties', 'annotations', 'footer']) {
      metadata[key] = Object.fromEntries(metadata[key].map(({ name, value }) => [name, plainValue(value)]));
    }
    return metadata;
  },
};

// Writes to the host's log, which adds the message's ids.
export const log = {
  debug: (...values) => write('debug', runtime.format(...values)),
  info: (...values) => write('info', runtime.format(...values)),
  warn: (...values) => write('warn', runtime.format(...values)),
  error: (...values) => write('error', runtime.format(...values)),
};

// Runs a host call, and converts its error.
export function answered(what, call) {
  try {
    return call();
  } catch (error) {
    throw toHostFailure(what, error);
  }
}

/**
 * The host's error becomes a Failure whose `cause` is its `{ tag, val }`. Any other error stays as it is.
 * @type {(what: string, error: any) => unknown}
 */
export function toHostFailure(what, error) {
  const answer = error?.payload;
  if (answer === undefined) return error;
  const text = answer.val?.text ?? answer.val ?? `${what}: ${answer.tag}`;
  const failure = answer.tag === 'unavailable' ? transient(text) : failed(`${what}-${answer.tag}`, text);
  failure.cause = answer;
  return failure;
}

// `sprag build` runs this against a fake host, so that messages start with the common code paths initialised.
const warmUp = handler({
  '*'(message) {
    publish({ entity: 'a', eventType: 'b', json: message.json(), properties: { c: 'd', e: 1 } });
    publish({ entity: 'a', eventType: 'b', json: [message.property('c') ?? message.text()] });
    reply({ eventType: 'f', json: parseJson('12') });
    log.info(`${message.body.length}`);
    lastPublishedId = undefined;
  },
});
runtime.warmUps?.push(warmUp.handle);
// The same for an `async` function.
const asyncWarmUp = handler({ '*': async () => void (await undefined) });
runtime.warmUps?.push(asyncWarmUp.handle);
