/**
 * Receives messages in the application's own process, as a service handler. Import these from `@sprag/client/service`.
 *
 * @module
 */

import type { JsonNumber } from "../index.js";
import type { BodyOf, Field, Received, ReplyOf, TypeOf } from "../message-types.js";

export { JsonNumber } from "../index.js";

export type PropertyValue = string | number | bigint | JsonNumber | boolean | null;

/** A reply or a timer's message. Its payload is `json` or `body`. */
export interface Content {
  type: string;
  /** Any JSON value. A `bigint` and a `JsonNumber` are written as numbers, with all their digits. */
  json?: unknown;
  /** Text or bytes. */
  body?: string | Uint8Array;
  contentType?: string;
  correlationId?: string;
  properties?: Record<string, PropertyValue>;
}

export interface OutgoingMessage extends Content {
  /** The queue or topic. */
  entity: string;
  /** Default: an id that stays the same when the handler runs again. */
  id?: string;
  /** Default: that of the handled message. */
  session?: string;
  /** Delivery time, as a `Date` or in milliseconds since 1970. */
  at?: Date | number;
  /** The queue or topic to which the receiver sends its reply. */
  replyTo?: string;
}

export interface HandoffOptions {
  externalId?: string;
  /** When an unsettled handoff fails as `handoff-expired`. */
  expectedBy?: Date | number;
}

/** `Base` with a declared type and its body. Without a declaration, it is `Base`. */
export type Declared<Messages, Base> = unknown extends Messages
  ? Base
  : {
      [Type in TypeOf<Messages>]: Omit<Base, "type" | "json" | "body"> & { type: Type } & Field<
          "json",
          BodyOf<Messages[Type]>
        >;
    }[TypeOf<Messages>];

/** A received message. Its effects are sent to the host when the handler succeeds, and commit with its record. */
export interface Message<Messages = unknown> {
  /** The event's id. It stays the same through retries and resubmissions. */
  readonly id: string;
  readonly type: string;
  readonly endpoint: string;
  readonly session: string | undefined;
  /** Counted from 1. It rises with each retry or resubmission of a failed event. */
  readonly attempt: number;
  /** Counted from 1. A transient result raises it, and a retry starts it again. */
  readonly deliveryCount: number;
  /** Identifies the work across retries, resubmissions and copies. Use it as an API's idempotency key. */
  readonly key: string;
  readonly correlationId: string | undefined;
  readonly subject: string | undefined;
  readonly traceparent: string | undefined;
  readonly tracestate: string | undefined;
  readonly contentType: string | undefined;
  /** When the transport accepted the message. */
  readonly enqueuedAt: Date | undefined;
  readonly properties: Readonly<Record<string, PropertyValue>>;
  /**
   * Aborts at the handler's time limit, when a stop has run out of time, and when the host no longer wants the run.
   * Pass it to slow calls. The job keeps its slot and its session until it ends, and a success still counts.
   */
  readonly signal: AbortSignal;

  /** The payload, without its envelope. */
  payload(): Uint8Array;
  /** The payload as text. If it is not UTF-8, this throws a dead letter with the reason `bad-body`. */
  text(): string;
  /**
   * The payload as JSON. An integer from 2^53 is a `bigint`, and any other number that a double would change is a
   * `JsonNumber`. If it is not valid JSON, this throws a dead letter with the reason `bad-body`.
   */
  json<T = any>(): T;

  /** Replies to the caller, or to the message's reply address. A second reply throws. */
  reply(content: Content): void;
  /** Publishes a message, or schedules it with `at`. */
  publish(message: Declared<Messages, OutgoingMessage>): void;
  /** Sends a message to this endpoint and session after `delay` milliseconds. Replaces a timer of the same name. */
  setTimer(name: string, delay: number, content: Declared<Messages, Content>): void;
  /** Cancels this session's timer of that name. */
  cancelTimer(name: string): void;
  /** Reports that an external system continues the work. The session waits until the handoff is settled. */
  handoff(reason: string, options?: HandoffOptions): void;

  /**
   * Runs the job in a transaction, unless it has committed for this message before. The job's effects are stored in
   * that transaction, and a repeat adds them again without running the job. An effect from outside the job's async
   * context while the job runs fails `once`.
   *
   * A marker with this id, but of another session, type or body, fails as `once-conflict`. A message that the host
   * would refuse rolls the job back as `once-refused`. After `once`, the handler can only reply or hand off:
   * publishing, a timer or a discard fails as `after-once`.
   *
   * Call it at most once for a message. Its error decides the message's result, even if the handler catches it.
   */
  once<Transaction>(
    database: Database<Transaction> | JoinedTransaction<Transaction>,
    job: (transaction: Transaction) => unknown,
  ): Promise<void>;
}

/** A received message of a declared type. Nothing is validated at run time. */
export interface TypedMessage<Messages, Type extends keyof Messages> extends Omit<
  Message<Messages>,
  "type" | "json" | "reply"
> {
  readonly type: Type;
  /** The payload, with its declared type. */
  json(): Received<BodyOf<Messages[Type]>>;
  /** Replies with the message's declared reply. */
  reply(content: Omit<Content, "json" | "body"> & Field<"json", ReplyOf<Messages[Type]>>): void;
}

/** A function for each message type. `"*"` gets all other types. Return values are ignored. */
export type Handlers<Messages = unknown> = unknown extends Messages
  ? Record<string, (message: Message) => unknown>
  : { [Type in TypeOf<Messages>]?: (message: TypedMessage<Messages, Type>) => unknown } & {
      /** Handles the types that have no function of their own. */
      "*"?: (message: Message<Messages>) => unknown;
    };

/** @internal `NoInfer`, which TypeScript has only from 5.4. */
export type NotInferred<T> = [T][T extends unknown ? 0 : never];

export interface ServiceOptions<Messages = unknown> {
  handlers: Handlers<NotInferred<Messages>>;
  /**
   * The adapters that the handlers pass to `once`, or an empty list if they do not use it. `sprag forget` erases the
   * markers in these, and fails without this option.
   */
  databases?: readonly (Database<any> | CustomDatabase<any>)[];
}

export interface RunOptions {
  /** The name of the handler in sprag.toml. */
  handler: string;
  /** How many jobs run at a time. Default: 1. */
  concurrency?: number;
  /** The host's address. Default: `SPRAG_URL`, or else `http://127.0.0.1:8080`. */
  url?: string;
  /** A token with the role `service`. Default: `SPRAG_TOKEN`. Only `sprag dev` accepts a worker without a token. */
  token?: string;
  /** The worker's name in listings. Default: the machine's name and the process id. */
  name?: string;
  /** Aborting it has the effect of {@link Service.stop}. */
  signal?: AbortSignal;
  /**
   * The process signals that stop the worker. Default: `SIGTERM` and `SIGINT`. If the application has no listener of
   * its own and is still running a second after the stop, the signal has its usual effect.
   */
  stopSignals?: readonly string[];
  /** How long a stop waits before it cancels the jobs, in milliseconds. Default: 20 seconds. */
  stopTimeout?: number;
  /** How long a job may run past its time limit until the worker is unhealthy, in milliseconds. Default: 30 seconds. */
  unhealthyAfter?: number;
  /** Gets a line when the worker connects, cannot connect, cancels a job or stops. Default: `console.error`. */
  log?: (line: string) => void;
}

export interface Health {
  /** Whether the worker is connected to a host, and is not stalled. */
  healthy: boolean;
  /** Whether a job ignores its time limit. A restart ends that job, so this suits a liveness probe. */
  stalled: boolean;
  /** Why the worker is not healthy. */
  reason?: string;
}

/** Its functions can be passed on without `bind`. */
export interface Service {
  /**
   * Connects to a host, and handles messages until the worker is stopped. While no host accepts the worker, it logs the
   * cause and keeps trying. It rejects if an option is invalid, or if the service is running already.
   */
  run: (options: RunOptions) => Promise<void>;
  /**
   * Takes no more jobs, and resolves when the host has the results of the running ones. After `stopTimeout` it cancels
   * them, and waits at most 5 more seconds. A message whose job then throws goes to another worker. A job that
   * outlasts the stop keeps its lease while the process lives.
   */
  stop: () => Promise<void>;
  /** For the application's health check. */
  health: () => Health;
}

/** `Messages` optionally declares each type's body and reply, as for the client's `typed`. */
export function createService<Messages = unknown>(options: ServiceOptions<Messages>): Service;

/** What a handler throws to choose its result. Any other error fails with the kind `exception`. */
export class Failure extends Error {
  private constructor();
}

export interface FailureOptions {
  /** The least delay before the next try, in milliseconds. */
  retryAfter?: number;
  cause?: unknown;
}

/** Throw it to fail the event and block its session. `kind` is a short, stable name that retry rules can match. */
export function failed(kind: string, text?: string, options?: FailureOptions): Failure;
/** Throw it for a temporary failure. The message is redelivered. */
export function transient(text: string, options?: FailureOptions): Failure;
/** Throw it to move the message to the dead-letter queue without a retry. */
export function deadLetter(reason: string, text?: string, options?: { cause?: unknown }): Failure;
/** Skips the message, and drops its effects. It throws a `Failure`, so a running job of `once` rolls back. */
export function discard(reason: string): never;

/** @internal */
declare const transactionType: unique symbol;
/** @internal */
declare const canBegin: unique symbol;

/** The application's database, for `once`. Create it at startup, with {@link postgresql} or {@link sqlite}. */
export interface Database<Transaction> {
  /** @internal */
  readonly [canBegin]: true;
  /** Makes `once` run in a transaction that the handler has begun. The handler must commit it before it ends. */
  join<Joined extends Transaction>(transaction: Joined): JoinedTransaction<Joined>;
  /** Creates the tables of `once` if they are missing. Several instances can call it at the same time. */
  createTables(): Promise<void>;
  /**
   * Deletes the rows that are older than the retention, and returns the number of markers. Unlike the purge that `once`
   * does by itself, it also deletes the markers of unresolved events, which only the host knows.
   */
  purge(): Promise<number>;
}

export interface JoinedTransaction<Transaction> {
  /** @internal */
  readonly [transactionType]: Transaction;
}

export interface DatabaseOptions {
  /** How long a marker is kept, in milliseconds. That of an unresolved event is kept longer. Default: 30 days. */
  retention?: number;
}

export type SqlParameter = string | number | null;

/**
 * Runs one statement, and returns its rows as objects, or an empty list. The placeholders are `$1`, `$2`, … on
 * PostgreSQL, and `?` on SQLite. `transaction` is the argument of `join`. If it is undefined, run the statement outside
 * any transaction, on the primary server. Let the driver's errors through.
 */
export type RunStatement<Transaction> = (
  sql: string,
  parameters: SqlParameter[],
  transaction: Transaction | undefined,
) => readonly object[] | PromiseLike<readonly object[]>;

/** A database whose transactions the application begins and commits. `once` takes the result of its `join`. */
export type CustomDatabase<Transaction> = Omit<Database<Transaction>, typeof canBegin>;

/** A `Pool` of the package `pg`. */
export interface PgPool<Client = unknown> {
  readonly totalCount: number;
  /** Borrows a client. */
  connect(): Promise<Client>;
  /** Only matches the package's overloads. */
  connect(callback: never): void;
}

export interface KyselyDatabase<Transaction> {
  /** Kysely's own method. */
  transaction(): {
    /** Runs the job in a transaction. */
    execute(job: (transaction: Transaction) => Promise<unknown>): Promise<unknown>;
  };
}

export interface PrismaDatabase<Transaction> {
  /** Prisma's interactive transaction. */
  $transaction(job: (transaction: Transaction) => Promise<unknown>): Promise<unknown>;
}

/** The adapters for PostgreSQL. Those that get a pool listen for its `error` events, which would end the process. */
export namespace postgresql {
  /** The SQL that creates the tables of `once`, for a migration. */
  const schema: string;
  /** For a `Pool` of the package `pg`. The job gets a client. */
  function pg<Client>(pool: PgPool<Client>, options?: DatabaseOptions): Database<Client>;
  /** For `drizzle-orm/node-postgres` with a pool. */
  function drizzle<Transaction>(
    db: { $client: PgPool; transaction(job: (transaction: Transaction) => Promise<unknown>): Promise<unknown> },
    options?: DatabaseOptions,
  ): Database<Transaction>;
  /** `pool` is the pool of the `PostgresDialect`. */
  function kysely<Transaction>(
    db: KyselyDatabase<Transaction>,
    pool: PgPool,
    options?: DatabaseOptions,
  ): Database<Transaction>;
  /** For Prisma 7. The client's `transactionOptions` apply. By default, Prisma ends a transaction after 5 seconds. */
  function prisma<Transaction>(client: PrismaDatabase<Transaction>, options?: DatabaseOptions): Database<Transaction>;
  /** For any other driver, such as Sequelize. */
  function custom<Transaction>(run: RunStatement<Transaction>, options?: DatabaseOptions): CustomDatabase<Transaction>;
}

/**
 * The adapters for SQLite, through better-sqlite3. Jobs run one at a time. `open` must return a new connection
 * that no other code uses, because that code's statements would join a job's transaction.
 */
export namespace sqlite {
  /** The SQL that creates the tables of `once`, for a migration. */
  const schema: string;
  /** The job gets the connection itself. */
  function betterSqlite3<Db extends { inTransaction: boolean }>(
    open: () => Db,
    options?: DatabaseOptions,
  ): Database<Db>;
  /** For `drizzle-orm/better-sqlite3`. */
  function drizzle<Db extends { $client: { inTransaction: boolean } }>(
    open: () => Db,
    options?: DatabaseOptions,
  ): Database<Db>;
  /** Kysely makes other statements wait for a transaction, so the application can share `db`. */
  function kysely<Transaction>(db: KyselyDatabase<Transaction>, options?: DatabaseOptions): Database<Transaction>;
  /** For Prisma 7 with its better-sqlite3 adapter. */
  function prisma<Transaction>(
    open: () => PrismaDatabase<Transaction>,
    options?: DatabaseOptions,
  ): Database<Transaction>;
  /** For any other driver. Each transaction needs a connection of its own. */
  function custom<Transaction>(run: RunStatement<Transaction>, options?: DatabaseOptions): CustomDatabase<Transaction>;
}

export interface TestMessage extends Content {
  /** Default: a random UUID. `once` treats a second message with the same id and content as a repeat. */
  id?: string;
  /** Default: `test`. */
  endpoint?: string;
  session?: string;
  subject?: string;
  attempt?: number;
  deliveryCount?: number;
}

/** A message or a timer in a result of the service protocol. */
export interface ResultMessage {
  type?: string;
  data?: any;
  [member: string]: unknown;
}

/** A result of the service protocol. */
export interface Result {
  result: "done" | "handoff" | "discard" | "failed" | "transient" | "dead-letter" | "wait";
  reply?: ResultMessage;
  publish?: ResultMessage[];
  timers?: ResultMessage[];
  reason?: string;
  external_id?: string;
  expected_by?: string;
  kind?: string;
  text?: string;
  stack?: string;
  retry_after_ms?: number;
}

/** Runs a handler without a host, for a unit test. Returns the result that the host would get, also for a failure. */
export function deliver<Messages = unknown>(
  handlers: Handlers<NotInferred<Messages>>,
  message: Declared<NotInferred<Messages>, TestMessage>,
): Promise<Result>;
