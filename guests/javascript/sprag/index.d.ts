/**
 * Messages, results, publishing, timers and JSON. Import these from `./sprag/index.js`.
 *
 * Published messages, timers, state writes and SQL take effect only if the run succeeds, in one commit with the record
 * that the message was processed. A failed run has nothing to undo, and the same message may be run again.
 *
 * @module
 */

import type { BodyOf, Field, Received, ReplyOf, TypeOf } from './message-types.js';

export type PropertyValue =
  | { tag: 'null' }
  | { tag: 'boolean'; val: boolean }
  | { tag: 'integer' | 'unsigned' | 'timestamp'; val: bigint }
  | { tag: 'float'; val: number }
  | { tag: 'text' | 'uuid'; val: string }
  | { tag: 'bytes'; val: Uint8Array };

export type Property = { name: string; value: PropertyValue };
export type PlainValue = null | boolean | number | bigint | string | Uint8Array | Date;
export type BodyKind = { tag: 'none' } | { tag: 'data' } | { tag: 'value' } | { tag: 'sections'; val: BigUint64Array };

/**
 * A JSON number with all its digits. `new JsonNumber("19.90")` is written as a number with exactly those digits.
 *
 * It is a `Number` object. Arithmetic, `toFixed`, `structuredClone` and `"" + value` use the nearest double; `text`,
 * `String(value)` and JSON have all digits. Copy a document with `parseJson(stringifyJson(value))`.
 *
 * Its `typeof` is `"object"`, so give a schema validator `Number(value)` or `value.text`. It is a decimal as a SQL
 * parameter, and text as a property.
 */
export class JsonNumber extends Number {
  /** Throws if the value is not a JSON number. */
  constructor(value: string | number | bigint);
  readonly text: string;
}
/**
 * Reads JSON without rounding, as messages, state, typed SQL and the `http` module do.
 *
 * An integer from 2^53, of up to 1,000 digits, becomes a `bigint`. Any other number that a double would change becomes
 * a `JsonNumber`. A double printed with 17 digits, such as `0.10000000000000001`, is read as that double if it needs at
 * most 12.
 *
 * A document that has a number of 16 or more digits is read much more slowly than by `JSON.parse`. If a large one holds
 * only doubles, such as coordinates, use `JSON.parse(message.text())`.
 */
export function parseJson<T = any>(json: string | Uint8Array): T;
/**
 * Writes JSON as `publish`, `reply`, timers, state, typed SQL and the `http` module do.
 *
 * | Value | Is written as |
 * |---|---|
 * | `JsonNumber` | A number with exactly its digits |
 * | `bigint` | A number. From 2^53, a string, unless the run has read that value as a JSON number |
 * | A `number` from 2^53 | Its shortest digits. In state it has an exponent, so that it is read back as a `number` |
 * | `-0` | `0`, or `-0` if the run has read it |
 * | `Map`, `Set` | An object, an array |
 * | `Error` | An object with its `name`, `message`, `cause` and own properties |
 * | A property that is `undefined` or a function | Nothing |
 * | `undefined` in an array | `null` |
 *
 * A value that would be lost throws a `TypeError`:
 *
 * - `NaN`, the infinities, an invalid `Date`, a symbol and a `Promise`.
 * - A function in an array, and `undefined` or a function as the whole value.
 * - Bytes, except a `Buffer`, which has its own `toJSON`.
 * - A `Map` whose keys are not strings or integers, or collide, such as `1` and `"1"`.
 * - An instance that would become `{}` although it has methods or getters, such as a `RegExp`, `Headers` or a class
 *   with getters for its private fields. Give your class a `toJSON` method.
 *
 * An unpaired surrogate is escaped. Outside JSON, in a text body, a key or an id, it throws a `TypeError`.
 */
export function stringifyJson(value: unknown): string;

/** A received message. `context.metadata()` has its less common fields. */
export class Message {
  messageId?: string;
  /** Stays the same through retries and resubmissions. */
  eventId: string;
  /** The type that the handler claimed; for `*`, the producer's. */
  eventType: string;
  sessionId?: string;
  correlationId?: string;
  contentType?: string;
  subject?: string;
  replyTo?: string;
  /** When the broker accepted this message. A retry can have a later time than the first attempt. */
  enqueuedAt: Date;
  /** The application properties, each with its AMQP type. `property(name)` is simpler. */
  properties: Property[];
  /** The raw body, including any envelope. An AMQP value is written as JSON. */
  body: Uint8Array;
  bodyKind: BodyKind;
  /** The payload, without its envelope. */
  payload(): Uint8Array;
  /** The payload as UTF-8 text. */
  text(): string;
  /**
   * The payload as JSON, from UTF-8 with or without a byte order mark. Keys keep their case, and `parseJson` describes
   * numbers. Any other payload fails the message as `bad-body`.
   */
  json<T = any>(): T;
  /**
   * An application property. .NET's `DateTimeOffset` arrives as a `Date`; decimals, `Uri` and `TimeSpan` arrive as
   * text. Sprag overwrites `RetryCount` on retries, and hides it there.
   */
  property(name: string): PlainValue | undefined;
}

/** A received message of a declared type. For several types, it is a union that `eventType` narrows. */
export type TypedMessage<Messages, Type> = Type extends keyof Messages
  ? {
      eventType: Type;
      /** The declared body. It is not validated at run time. */
      json(): Received<BodyOf<Messages[Type]>>;
    } & Message
  : never;

/** The message of a plain function, which can send the declared reply. A workflow returns its reply instead. */
export type TypedRequest<Messages, Type extends keyof Messages> = TypedMessage<Messages, Type> & {
  /** Like the function `reply`, for the declared reply of this message's type. */
  reply(content: Omit<Content, 'json' | 'body'> & Field<'json', ReplyOf<Messages[Type]>>): string;
};

/** `Base` with a declared event type and its body. Without a declaration, it is `Base`. */
export type Declared<Messages, Base> = unknown extends Messages
  ? Base
  : {
      [Type in TypeOf<Messages>]: Omit<Base, 'eventType' | 'json' | 'body'> & { eventType: Type } &
        Field<'json', BodyOf<Messages[Type]>>;
    }[TypeOf<Messages>];

/** @internal */
declare const ended: unique symbol;
/** The result of `discard` or `handoff`. */
export type Success = { readonly [ended]: unknown };
/** What a handler throws to fail. Any other exception fails with the kind `exception`, unless `fetch` caused it. */
export class Failure extends Error {
  /** The kind that was given to `failed`, or that of a workflow's failed step or call. Other failures have none. */
  readonly kind?: string;
  /**
   * Data for the workflow that catches this failure from a step or from a called workflow. Other members that you add
   * arrive too. Together they can have 16 KiB of JSON; one that does not fit is omitted with a warning.
   */
  details?: any;
}

/** @internal */
declare const declared: unique symbol;
/** The result of `workflow()` in `./sprag/workflow.js`. Pass it to `handler`. */
export class WorkflowDefinition<Messages = unknown, Type = unknown> {
  /** @internal Lets `workflow()` infer its types from its place in `handler<Messages>()`. */
  readonly [declared]?: (messages: Messages, type: Type) => void;
  /** The types of the workflow's signals. */
  readonly receives: readonly string[];
}

/** @internal `NoInfer`, which TypeScript has only from 5.4. */
export type NotInferred<T> = [T][T extends unknown ? 0 : never];

/** The code for one event type. */
export type HandlerFunction<Input = Message> = (message: Input) => Success | void | Promise<Success | void>;

/** The functions and workflows for some of the declared types. */
export type TypedFunctions<Messages> = {
  [Type in TypeOf<Messages>]?: HandlerFunction<TypedRequest<Messages, Type>> | WorkflowDefinition<Messages, Type>;
} & { '*'?: HandlerFunction };

/**
 * Builds the component's exports from one function or workflow per event type. `'*'` matches types that no other
 * handler claims. A type cannot both have a plain function and be a workflow's signal.
 *
 * `Messages` optionally declares each type's body and reply, such as `{ PlaceOrder: { body: Order; reply: Receipt } }`.
 * `publish`, `schedule`, `setTimer`, `TestHost` and the client accept the same declaration.
 */
export function handler<Messages = unknown>(
  functions: unknown extends Messages
    ? Record<string, HandlerFunction | WorkflowDefinition<unknown, never>>
    : NotInferred<TypedFunctions<Messages>>,
): {
  /** Returns the event types. The host calls it. */
  describe(): { eventTypes: string[] };
  /** Runs the function for the message's event type. The host calls it. */
  handle(raw: unknown): unknown;
};

/** Return it to skip the message. Its outcome is `skipped`, and the run's effects are dropped. */
export function discard(reason: string): Success;
/**
 * Return it if an external system continues the work and settles it later; the session waits until then. At
 * `expectedBy`, a time, an unsettled handoff fails as `handoff-expired`.
 */
export function handoff(reason: string, options?: { externalId?: string; expectedBy?: Date | number }): Success;
/** Throw it for a temporary failure: the message is redelivered after `retryAfter` milliseconds, up to a day. */
export function transient(text: string, options?: { retryAfter?: number }): Failure;
/** Throw it to fail the event and block its session. `kind` is a short, stable name that retry rules can match. */
export function failed(kind: string, text?: string, options?: { retryAfter?: number }): Failure;
/** Throw it to move the message to the dead-letter queue without a retry. */
export function deadLetter(reason: string, text?: string): Failure;
/**
 * Rethrows an HTTP library's error: as a transient failure that honours `Retry-After` if its status is 408, 425, 429 or
 * 5xx, and otherwise unchanged. Use it as `await call().catch(rethrowHttpError)`. It also accepts a `Response`.
 */
export function rethrowHttpError(error: unknown): never;

/** A message for `publish` or `schedule`. Its body is `json` or `body`. */
export interface OutgoingMessage {
  entity: string;
  /** For MassTransit and NServiceBus, base types can follow after semicolons: `Shop.Paid;Shop.IOrderEvent`. */
  eventType: string;
  messageId?: string;
  sessionId?: string;
  correlationId?: string;
  contentType?: string;
  /**
   * The queue or topic to which the receiver sends its reply. The reply's session defaults to that of the message being
   * handled. When you forward a message with `{ ...message, entity }`, a string is ignored; pass an object there.
   */
  replyTo?: string | { entity: string; sessionId?: string };
  properties?: Record<string, PlainValue> | Property[];
  json?: unknown;
  body?: string | Uint8Array;
}

/**
 * Publishes the message when the run commits. It inherits the handled message's session and correlation id, and gets an
 * id that stays the same when the run is repeated. Returns that id; a `publish_format` that requires GUIDs sends one
 * derived from it.
 */
export function publish<Messages = unknown>(message: Declared<Messages, OutgoingMessage>): string;
/** Like `publish`, but delivered at a `Date`, or at milliseconds since 1970. */
export function schedule<Messages = unknown>(message: Declared<Messages, OutgoingMessage>, at: Date | number): string;

/** A reply or a timer's message. The host addresses it. */
export type Content = Omit<OutgoingMessage, 'entity' | 'messageId' | 'sessionId' | 'replyTo'>;

/**
 * Publishes to the handled message's reply-to address and reply-to session, and returns the reply's id. The correlation
 * id defaults to the request's, or to the request's message id if it has none.
 *
 * It also answers requests of MassTransit and Wolverine, whose queues must match the endpoint's `reply_queues`.
 */
export function reply(content: Content): string;
/**
 * Delivers a message to this endpoint and session after `delay` milliseconds, at most 3,650 days. Replaces the
 * session's timer of the same name.
 */
export function setTimer<Messages = unknown>(name: string, delay: number, content: Declared<Messages, Content>): void;
/** Cancels the session's timer of this name, if there is one. */
export function cancelTimer(name: string): void;

/** The message's format, envelope attributes, system properties and annotations. */
export interface Metadata {
  format: string;
  eventTypes: string[];
  deduplicationId?: string;
  payloadContentType?: string;
  attributes: Record<string, PlainValue>;
  systemProperties: Record<string, PlainValue>;
  annotations: Record<string, PlainValue>;
  footer: Record<string, PlainValue>;
}

/** Information about the current run. */
export const context: {
  /** The message's less common fields. */
  metadata(): Metadata;
  /** The endpoint's configured name. */
  endpoint(): string;
  /** The handler's configured name. */
  handler(): string;
  /**
   * The event's attempt number, counted from 1. It rises with each retry or resubmission of a failed event. It does not
   * rise when the message is redelivered after a transient result or a crash, or rerun after a conflict.
   */
  attempt(): number;
  /**
   * How often the message has been delivered, counted from 1. A transient result raises it, and a retry or a
   * resubmission starts again at 1. In a workflow's step, this and `attempt` are the number of the try.
   */
  deliveryCount(): number;
  /** The milliseconds left before the run fails as `timeout`. */
  remaining(): number;
  /** The message's W3C trace context, if it has one. */
  trace(): { traceparent: string; tracestate?: string } | undefined;
};

/** Writes to the host's log, which adds the message's ids. */
export const log: Record<'debug' | 'info' | 'warn' | 'error', (...values: unknown[]) => void>;

/** @internal Runs a host call for the SDK's other modules, and turns its error into a `Failure`. */
export function answered<T>(what: string, call: () => T): T;
/** @internal The host's result for a value of `discard` or `handoff`. */
export function explicitSuccess(value: unknown): { tag: string; val: unknown } | undefined;
/** @internal The host's result for an error. */
export function failureOf(error: unknown, unexpected?: (text: string) => object): object;
