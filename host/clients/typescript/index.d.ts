import type { BodyOf, Field, Received, ReplyOf, TypeOf } from "./message-types.js";

export interface SpragOptions {
  /** The host's address. It may have a path prefix. */
  url: string | URL;
  token: string;
  /** Default deadline of an operation with all its retries, in milliseconds. Default: 30,000. */
  timeout?: number;
  /** Makes the requests instead of the default transport. The client then reads no proxy variables. */
  fetch?: typeof fetch;
}

export interface RequestOptions {
  /** Deadline of this operation with all its retries, in milliseconds. */
  timeout?: number;
  /** Ends the operation early. The host still processes a message that it has stored. */
  signal?: AbortSignal;
  /** W3C trace context of the caller. */
  traceparent?: string;
}

/** The options of a call or a wait. */
export interface CallOptions extends RequestOptions {
  /** Runs before the result if that belongs to an earlier request with the same id. */
  onRepeat?: (repeat: Repeat) => void;
}

export interface Repeat {
  /** Whether the earlier request had another body. Undefined if the host does not know. */
  bodyDiffers: boolean | undefined;
}

export interface Query {
  type: string;
  session?: string;
  /** A string is sent as text, an `ArrayBuffer` or a view of one as bytes, and any other value as JSON. */
  body?: unknown;
  /** Default: `text/plain`, `application/octet-stream` or `application/json`, according to the body. */
  contentType?: string;
  headers?: Record<string, string | number | bigint | boolean>;
}

export interface Call extends Query {
  /** Default: a random UUID. */
  id?: string;
  correlationId?: string;
  /** For a topic: the endpoint whose answer counts. */
  endpoint?: string;
}

export interface Message extends Omit<Call, "endpoint"> {
  /** Delivery time. */
  at?: Date;
  /** Instead of `at`: milliseconds until delivery. */
  delay?: number;
  /** Time to live in milliseconds. */
  ttl?: number;
}

export interface Watch extends Query, RequestOptions {
  session: string;
  /** Deadline of the first answer, in milliseconds. */
  timeout?: number;
  /** How long to retry in each later outage, in milliseconds. It may be `Infinity`. Default: 300,000. */
  retryFor?: number;
}

export interface Cancellation {
  session: string;
  /** The type of the workflow to cancel. Default: all of the session's. */
  workflow?: string;
  /** The text that the workflow and its caller get. */
  reason?: string;
  /** Ends the workflow at once, without compensation. */
  force?: boolean;
  /** The id of the cancellation's message. Default: a random UUID. */
  id?: string;
}

/** Identifies a call or a sent message. A `CallPending` error fits, and so does a copy of these fields. */
export interface CallReference {
  entity: string;
  messageId: string;
  endpoint?: string;
  /** Tells this call from another one with the same id. */
  request?: string;
}

export interface RawReply {
  /** The reply's event type. */
  type: string | undefined;
  contentType: string | undefined;
  body: Uint8Array;
  /** The body as text. Throws a `TypeError` if it is not UTF-8. */
  text(): string;
}

/**
 * A JSON number with all its digits, which it keeps in a body. Arithmetic uses the nearest double. In a reply, an
 * integer beyond 2^53 is a `bigint`, and any other number that a double would change is a `JsonNumber`.
 */
export class JsonNumber extends Number {
  constructor(value: string | number | bigint);
  readonly text: string;
}

/** A client that sends to, calls and queries the handlers of a host. */
export class Sprag {
  constructor(options: SpragOptions);

  /**
   * Returns this client, with types from a declaration such as `{ PlaceOrder: { body: Order; reply: Receipt } }`.
   * Nothing is validated at run time.
   */
  typed<Messages extends Record<keyof Messages, MessageType>>(): TypedSprag<Messages>;

  /** Stores a message and returns its id. */
  send(entity: string, message: Message & RequestOptions): Promise<string>;

  /** Stores all of up to 1,000 messages or none, and returns their ids. */
  sendBatch(entity: string, messages: Iterable<Message>, options?: RequestOptions): Promise<string[]>;

  /** Stores a message, waits for its commit, and returns the handler's JSON reply, or undefined without a reply. */
  call<Reply = unknown>(entity: string, call: Call & CallOptions): Promise<Reply | undefined>;
  /** Like `call`, but returns the reply without parsing it. */
  callRaw(entity: string, call: Call & CallOptions): Promise<RawReply | undefined>;

  /** Waits for the outcome of an earlier call or send, also while it is parked or awaits a retry. */
  wait<Reply = unknown>(call: CallReference, options?: CallOptions): Promise<Reply | undefined>;
  /** Like `wait`, but returns the reply without parsing it. */
  waitRaw(call: CallReference, options?: CallOptions): Promise<RawReply | undefined>;

  /** Runs a read-only handler on committed state and returns its JSON reply, or undefined without a reply. */
  query<Reply = unknown>(endpoint: string, query: Query & RequestOptions): Promise<Reply | undefined>;
  /** Like `query`, but returns the reply without parsing it. */
  queryRaw(endpoint: string, query: Query & RequestOptions): Promise<RawReply | undefined>;

  /**
   * Yields a query's current reply, and then each changed one. It ends only with an error or when the loop is left.
   * Aborting `signal` throws a `SpragError`.
   */
  watch<Reply = unknown>(endpoint: string, query: Watch): AsyncIterableIterator<Reply | undefined>;
  /** Like `watch`, but yields the replies without parsing them. */
  watchRaw(endpoint: string, query: Watch): AsyncIterableIterator<RawReply | undefined>;

  /**
   * Stores a workflow's start, and returns the reference for `awaitWorkflow`. It does not wait for the handler, so a
   * refusal is thrown here only if it is already known, and otherwise by `awaitWorkflow`.
   */
  startWorkflow(entity: string, start: Call & CallOptions & { session: string }): Promise<CallReference>;

  /** Stores a signal for the workflows of a session, and returns its id. */
  signalWorkflow(entity: string, message: Message & RequestOptions & { session: string }): Promise<string>;

  /** Stores a cancellation for the workflows of a session, and returns its id. */
  cancelWorkflow(entity: string, cancellation: Cancellation & RequestOptions): Promise<string>;

  /** Waits for a workflow's JSON result. Without a `timeout`, it waits and retries indefinitely. */
  awaitWorkflow<Result = unknown>(start: CallReference, options?: CallOptions): Promise<Result | undefined>;
  /** Like `awaitWorkflow`, but returns the result without parsing it. */
  awaitWorkflowRaw(start: CallReference, options?: CallOptions): Promise<RawReply | undefined>;
}

/** One entry of a declaration. Its body cannot be a string, which the client would send as text instead of JSON. */
export interface MessageType {
  body?: object | number | boolean | null | undefined;
  reply?: unknown;
}

/** `Base` with a declared type and its body. */
export type Declared<Messages, Type extends keyof Messages, Base> = { type: Type } & Omit<Base, "type" | "body"> &
  { [Each in Type]: { type: Each } & Field<"body", BodyOf<Messages[Each]>> }[Type];

/** @internal */
declare const result: unique symbol;
/** The start of a workflow whose result has a declared type. */
export interface WorkflowReference<Result> extends CallReference {
  /** @internal */
  readonly [result]?: Result;
}

/** A client that accepts only declared messages, and returns their declared replies. Raw methods are not checked. */
export interface TypedSprag<Messages> extends Pick<Sprag, "wait" | "cancelWorkflow" | (keyof Sprag & `${string}Raw`)> {
  /** See {@link Sprag.send}. */
  send<Type extends TypeOf<Messages>>(
    entity: string,
    message: Declared<Messages, Type, Message & RequestOptions>,
  ): Promise<string>;
  /** See {@link Sprag.sendBatch}. */
  sendBatch(
    entity: string,
    messages: Iterable<Declared<Messages, TypeOf<Messages>, Message>>,
    options?: RequestOptions,
  ): Promise<string[]>;
  /** See {@link Sprag.call}. */
  call<Type extends TypeOf<Messages>>(
    entity: string,
    call: Declared<Messages, Type, Call & CallOptions>,
  ): Promise<Received<ReplyOf<Messages[Type]>> | undefined>;
  /** See {@link Sprag.query}. */
  query<Type extends TypeOf<Messages>>(
    endpoint: string,
    query: Declared<Messages, Type, Query & RequestOptions>,
  ): Promise<Received<ReplyOf<Messages[Type]>> | undefined>;
  /** See {@link Sprag.watch}. */
  watch<Type extends TypeOf<Messages>>(
    endpoint: string,
    query: Declared<Messages, Type, Watch>,
  ): AsyncIterableIterator<Received<ReplyOf<Messages[Type]>> | undefined>;
  /** See {@link Sprag.startWorkflow}. */
  startWorkflow<Type extends TypeOf<Messages>>(
    entity: string,
    start: Declared<Messages, Type, Call & CallOptions & { session: string }>,
  ): Promise<WorkflowReference<Received<ReplyOf<Messages[Type]>>>>;
  /** See {@link Sprag.signalWorkflow}. */
  signalWorkflow<Type extends TypeOf<Messages>>(
    entity: string,
    message: Declared<Messages, Type, Message & RequestOptions & { session: string }>,
  ): Promise<string>;
  /** See {@link Sprag.awaitWorkflow}. */
  awaitWorkflow<Result = unknown>(start: WorkflowReference<Result>, options?: CallOptions): Promise<Result | undefined>;
}

export interface ErrorDetails {
  httpStatus?: number;
  code?: string;
  messageIds?: string[];
  cause?: unknown;
}

/** The base of all errors, except the `TypeError` for an invalid argument. */
export class SpragError extends Error {
  constructor(message: string, details?: ErrorDetails);
  /** Undefined if the last attempt got no response. */
  readonly httpStatus: number | undefined;
  /** The code for `sprag explain`. */
  readonly code: string | undefined;
  /** The ids of the operation's messages, in order. Empty for a query. */
  readonly messageIds: string[];
  /** The first of `messageIds`. */
  readonly messageId: string | undefined;
}

/** The host may have stored the messages. To continue, repeat the operation with the ids in this error. */
export class OutcomeUnknown extends SpragError {
  readonly messageId: string;
}

export interface Failure {
  kind: string;
  text: string;
  outcome: string;
}

/** The handler of a call or a query did not succeed. */
export class CallFailed extends SpragError implements Failure {
  constructor(failure: Failure, details?: ErrorDetails);
  readonly kind: string;
  readonly text: string;
  /** The event's outcome, such as `failed` or `dead-lettered`. */
  readonly outcome: string;
}

export type PendingStatus = "parked" | "retrying" | "handed-off" | "pending";

/** The call is stored and has no answer yet. Pass this error to `wait`. */
export class CallPending extends SpragError implements CallReference {
  constructor(status: PendingStatus, call: CallReference);
  readonly status: PendingStatus;
  readonly entity: string;
  readonly messageId: string;
  readonly endpoint: string | undefined;
  readonly request: string | undefined;
}
