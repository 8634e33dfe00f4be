/**
 * A fake host for unit tests. Start with {@link TestHost}.
 *
 * @module
 */

import type { Failure, Metadata, PlainValue, PropertyValue, handler } from "../index.js";
import type { BodyOf, Field, TypeOf } from "../message-types.js";
import type { Parameter } from "../sql.js";
import type { CANCEL_WORKFLOW, WorkflowProgress } from "../workflow.js";

export type Handler = ReturnType<typeof handler>;

/** A fake host that runs a handler in the test's process. Its options are also properties that a test can change. */
export class TestHost<Messages = unknown> {
  /** Pass the module of the handler. */
  constructor(handler: Handler, options?: HostOptions);
  /** Committed state. */
  readonly state: State;
  /** Pending timers, earliest first. */
  timers: Timer[];
  /** The warnings about workflows so far, such as a compensation that lacks its shield. They are also printed. */
  readonly warnings: string[];
  /**
   * Runs one message, and commits its effects if the result is `done` or `handoff`.
   *
   * A workflow's start message, a signal or `CANCEL_WORKFLOW` freezes the clock, and runs the workflow until it waits
   * or ends. The result has the effects of those steps, and is the function's failure if it failed. The function is
   * replayed after every step, and fails as `nondeterministic` if it does not repeat its operations. Workflows need
   * the program `sprag`, on the PATH or in the variable SPRAG.
   */
  deliver(...delivery: DeliveryArguments<Messages>): Promise<RunResult>;
  /**
   * Moves the clock forward and leaves it frozen. Expires keys, fires due timers, continues workflows whose sleeps,
   * timeouts or retries are due, and returns those runs.
   */
  advance(milliseconds: number): Promise<RunResult[]>;
  /** The current state of the session's latest workflow of this type. Throws if none has started. */
  workflow(eventType: string, sessionId?: string): TestWorkflow;
}
export interface TestHost extends HostOptions {}

export interface HostOptions {
  config?: Record<string, unknown>;
  /** Freezes `Date` inside the handler. */
  now?: Date;
  /** Returns a response, an Error for a connection failure, or undefined to deny the request. */
  http?: (request: HttpRequest) => HttpResponse | Error | undefined;
  /** Returns rows, the number of changed rows, or the database's error. */
  sql?: (statement: Statement) => Record<string, Parameter>[] | number | SqlError;
  /**
   * The URL of a PostgreSQL database for `pg` and `sql`, in place of the stub. Each run or step is a transaction that
   * commits if it succeeds. The project needs the package `pg`.
   */
  database?: string;
  /** The queues and topics that the handler may publish to. Default: any. */
  destinations?: string[];
  limits?: Partial<Record<"body" | "outgoing" | "outgoingBytes" | "httpRequests" | "httpBytes", number>>;
  /** A workflow's call to this queue runs the handler instead of the `call` stub. */
  endpoint?: string;
  /** Answers a workflow's call. Return undefined to leave it unanswered; `Call.respond` can then answer it later. */
  call?: (call: Call) => CallResponse | undefined;
  /** Crashes once in every step: drops the result and effects of its first try, replays, and runs it again. */
  crashSteps?: boolean;
  /** As `ignore_refusals` in sprag.toml. */
  ignoreRefusals?: string[];
  /** As `sql_aliases` in sprag.toml: further addresses that mean `database`. */
  sqlAliases?: string[];
  /** As `allow_requests_after_writes` in sprag.toml. */
  allowRequestsAfterWrites?: boolean;
}

/** A snapshot of a workflow. */
export interface TestWorkflow extends WorkflowProgress {
  /** Every try of a step, in order. */
  tries: StepTry[];
  /** The calls that the workflow has sent, in order. */
  calls: Call[];
  /** The signals that it has rejected, or had not received when it ended. */
  deadLetters: DeadSignal[];
  /** The messages that its steps have committed. */
  published: Published[];
  /** The statements that its steps have committed. */
  statements: Statement[];
  /** Continues a failed workflow at the step or call that failed, as an operator's resubmission does. */
  resubmit(): Promise<RunResult>;
}

/** A signal that has become a dead letter. */
export interface DeadSignal extends Content {
  eventType: string;
  messageId: string;
  /** For example, `not-received` or `bad-body`. */
  reason: string;
}

/** One try of a workflow's step. */
export interface StepTry {
  name: string;
  /** The idempotency key. */
  key: string;
  /** The number of the try, counted from 1. A crashed try and its repetition have the same number. */
  attempt: number;
  at: Date;
  result: "done" | "transient" | "failed" | "dead-letter" | "crashed";
  /** The values that it has passed to `w.reportProgress`, in order. Absent if there were none. */
  progress?: any[];
  /** The failure's text. */
  text?: string;
}

/** A call that a workflow has sent. */
export interface Call extends Content {
  entity: string;
  eventType: string;
  sessionId?: string;
  /** Whether the workflow has passed its cancellation on. The call stays open until you respond. */
  cancelled: boolean;
  /** Answers the call, and runs the workflow until it waits or ends. */
  respond(response: CallResponse): Promise<RunResult>;
}

/** A reply, `{}` for a success without one, or `failed(kind, text)` with any further members. */
export type CallResponse = Pick<Delivery, "json" | "body" | "contentType"> | Failure;

export interface State extends Map<string, Uint8Array> {
  /** Sets a key. A string is stored as UTF-8. */
  set(key: string, value: string | Uint8Array): this;
  /** Sets a key to a value written as JSON. */
  setJson(key: string, value: unknown): this;
  /** The value as UTF-8 text, or undefined. */
  getText(key: string): string | undefined;
  /** The value read as JSON, or undefined. */
  getJson<T = any>(key: string): T | undefined;
  /** The keys that `state.session` has in this session. Changes to the result change this state. */
  session(sessionId: string): SessionState;
}

/** One session's part of the committed state. Its keys have no prefix. */
export interface SessionState {
  /** Whether the key exists. */
  has(key: string): boolean;
  /** The value's bytes, or undefined. */
  get(key: string): Uint8Array | undefined;
  /** The value as UTF-8 text, or undefined. */
  getText(key: string): string | undefined;
  /** The value read as JSON, or undefined. */
  getJson<T = any>(key: string): T | undefined;
  /** Sets a key. A string is stored as UTF-8. */
  set(key: string, value: string | Uint8Array): this;
  /** Sets a key to a value written as JSON. */
  setJson(key: string, value: unknown): this;
  /** Removes a key, and returns whether it existed. */
  delete(key: string): boolean;
  /** The session's keys, in byte order. */
  keys(): string[];
}

/** An event type and its message. `TestHost<Messages>` accepts only declared types, with their bodies. */
export type DeliveryArguments<Messages> = unknown extends Messages
  ? [eventType: string, message?: Delivery]
  : | [eventType: typeof CANCEL_WORKFLOW, message?: Delivery]
    | {
        [Type in TypeOf<Messages>]: undefined extends BodyOf<Messages[Type]>
          ? [eventType: Type, message?: TypedDelivery<Messages[Type]>]
          : [eventType: Type, message: TypedDelivery<Messages[Type]>];
      }[TypeOf<Messages>];
export type TypedDelivery<Entry> = Omit<Delivery, "json" | "body"> & Field<"json", BodyOf<Entry>>;

export interface Delivery {
  json?: unknown;
  body?: string | Uint8Array;
  properties?: Record<string, PlainValue | PropertyValue>;
  /** Default: `test-1`, `test-2` and so on. */
  messageId?: string;
  /** Default: the message id. */
  eventId?: string;
  sessionId?: string;
  correlationId?: string;
  contentType?: string;
  subject?: string;
  replyTo?: string;
  replyToSessionId?: string;
  attempt?: number;
  /** Default: 1. */
  deliveryCount?: number;
  metadata?: Partial<Metadata>;
}

export interface RunResult {
  result: "done" | "discard" | "handoff" | "transient" | "failed" | "dead-letter";
  kind?: string;
  reason?: string;
  text?: string;
  retryAfter?: number;
  externalId?: string;
  expectedBy?: Date;
  /** Empty unless the run committed. */
  published: Published[];
  /** Empty unless the run committed. */
  statements: Statement[];
  requests: HttpRequest[];
  logs: LogLine[];
}

export interface Content {
  body: Uint8Array;
  /** The body as UTF-8 text. */
  text(): string;
  /** The body as JSON. */
  json<T = any>(): T;
}

export interface Published extends Content {
  entity: string;
  eventType: string;
  messageId: string;
  sessionId?: string;
  correlationId?: string;
  contentType?: string;
  replyTo?: string;
  replyToSessionId?: string;
  properties: Record<string, PlainValue>;
  /** The scheduled time. */
  at?: Date;
}

export type Timer = { name: string; message: Published };

export interface HttpRequest extends Content {
  method: string;
  url: string;
  /** Names are in lower case. */
  headers: Record<string, string>;
}

export type HttpResponse = Pick<Delivery, "json" | "body"> & {
  status?: number;
  /** Use pairs to repeat a header. */
  headers?: Record<string, string> | [string, string][];
};
export type Statement = { database: string; text: string; parameters: Parameter[] };
export type SqlError = Error & { code?: string; constraint?: string };
export type LogLine = { level: "debug" | "info" | "warn" | "error"; text: string };
