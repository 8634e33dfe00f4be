/**
 * A fake host for unit tests. Start with {@link TestHost}.
 *
 * @module
 */

import type { Metadata, PlainValue, PropertyValue, handler } from "../index.js";
import type { Parameter } from "../sql.js";

export type Handler = ReturnType<typeof handler>;

/** A fake host that runs a handler in the test's process. Its options are also properties that a test can change. */
export class TestHost {
  /** Pass the module of the handler. */
  constructor(handler: Handler, options?: HostOptions);
  /** Committed state. */
  readonly state: State;
  /** Pending timers, earliest first. */
  timers: Timer[];
  /** Runs one message, and commits its effects if the result is `done` or `handoff`. */
  deliver(eventType: string, message?: Delivery): Promise<RunResult>;
  /** Moves the clock forward and leaves it frozen. Expires keys, fires due timers, and returns their runs. */
  advance(milliseconds: number): Promise<RunResult[]>;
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
  /** The queues and topics that the handler may publish to. Default: any. */
  destinations?: string[];
  limits?: Partial<Record<"body" | "outgoing" | "outgoingBytes" | "httpRequests" | "httpBytes", number>>;
  endpoint?: string;
}

export interface State extends Map<string, Uint8Array> {
  /** Sets a key. A string is stored as UTF-8. */
  set(key: string, value: string | Uint8Array): this;
  /** Sets a key to a value written as JSON. */
  setJson(key: string, value: unknown): this;
  /** The value as UTF-8 text, or undefined. */
  getText(key: string): string | undefined;
  /** The value read as JSON, or undefined. */
  getJson<T = any>(key: string): T | undefined;
}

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
