/**
 * Workflows: functions that continue across waits, crashes and deployments. Import these from `./sprag/workflow.js`.
 *
 * ```ts
 * export const { describe, handle } = handler({
 *   PlaceOrder: workflow({ receives: ["Approved"] }, async (w, message) => {
 *     const order = message.json<Order>();
 *     const payment = await w.step("pay", (key) => pay(order, key), { giveUpAfter: 30_000 });
 *     const approval = await w.receive("Approved", { timeout: 3_600_000 });
 *     if (!approval) return w.step("refund", (key) => refund(payment, key));
 *     return w.call("shipping", { type: "Ship", json: order });
 *   }),
 * });
 * ```
 *
 * The host replays the function from its journal whenever it needs it. Outside a step, `Date` and `Math.random` give
 * the same values in every replay, and state, SQL, HTTP, publishing and timers fail. A step's code does not run in a
 * replay, so it must pass values to the function by returning them, not by assigning to variables.
 *
 * @module
 */

import type { JsonNumber, Message, NotInferred, Success, TypedMessage, WorkflowDefinition } from "./index.js";
import type { BodyOf, Field, Received, ReplyOf, TypeOf } from "./message-types.js";

/**
 * The code of a workflow. It returns its result as a JSON value, `w.restart(input)` or `discard(reason)`. An uncaught
 * error or an unhandled rejection fails the workflow, and a resubmission continues it.
 */
export type WorkflowFunction<Signal extends string = string> = (
  w: WorkflowContext<Signal>,
  message: Message,
) => unknown;

/** The code of a workflow in `handler<Messages>()`. Without a declaration, it is a {@link WorkflowFunction}. */
export type TypedWorkflowFunction<Messages, Type, Signal extends string> = unknown extends Messages
  ? WorkflowFunction<Signal>
  : (
      w: TypedWorkflowContext<Messages, Type & keyof Messages, Signal>,
      message: TypedMessage<Messages, Type>,
    ) => WorkflowResult<Messages[Type & keyof Messages]> | Promise<WorkflowResult<Messages[Type & keyof Messages]>>;

/** What a workflow of a declared type returns. */
export type WorkflowResult<Entry> =
  ReplyOf<Entry> | (undefined extends ReplyOf<Entry> ? void : never) | Restart | Success;

/** A {@link WorkflowContext} whose signals, calls and restarts follow a declaration. */
export interface TypedWorkflowContext<
  Messages,
  Type extends keyof Messages,
  Signal extends string = never,
> extends Omit<WorkflowContext<Signal>, "receive" | "call" | "restart"> {
  /** Waits for the next signal of one of these types. */
  receive<Chosen extends Signal>(
    types: Chosen | readonly Chosen[],
    options?: ReceiveOptions & { timeout?: undefined },
  ): Promise<TypedMessage<Messages, Chosen>>;
  /** Waits for the next signal of one of these types. Gives undefined after `timeout` milliseconds. */
  receive<Chosen extends Signal>(
    types: Chosen | readonly Chosen[],
    options: ReceiveOptions,
  ): Promise<TypedMessage<Messages, Chosen> | undefined>;
  /** Sends a declared message, and waits for its declared reply. */
  call<Called extends TypeOf<Messages>>(
    entity: string,
    request: Omit<CallRequest, "type" | "json"> & { type: Called } & Field<"json", BodyOf<Messages[Called]>>,
  ): Promise<Received<ReplyOf<Messages[Called]>>>;
  /** With the reply's type as an explicit type argument, a call is not checked. */
  call<Reply = never>(
    entity: string,
    request: [Reply] extends [never] ? never : CallRequest,
  ): Promise<NotInferred<Reply>>;
  /** Return it to start the function again with this body. */
  restart(
    ...input: undefined extends BodyOf<Messages[Type]> ? [BodyOf<Messages[Type]>?] : [BodyOf<Messages[Type]>]
  ): Restart;
}

/** Defines a workflow without signals. Pass it to `handler`, under the event type that starts it. */
export function workflow<Messages = unknown, Type = unknown>(
  run: TypedWorkflowFunction<Messages, Type, never>,
): WorkflowDefinition<Messages, Type>;
/**
 * Defines a workflow. Pass it to `handler`, under the event type that starts it. `receives` lists the types of its
 * signals, which the handler then also claims.
 */
export function workflow<
  const Signal extends (unknown extends Messages ? string : TypeOf<Messages>) = never,
  Messages = unknown,
  Type = unknown,
>(
  options: { receives?: readonly Signal[] },
  run: TypedWorkflowFunction<Messages, Type, Signal>,
): WorkflowDefinition<Messages, Type>;

/**
 * The operations of a workflow. Each starts when it is called, so `Promise.all` runs several concurrently.
 *
 * The loser of a `Promise.race` or `Promise.any` is suspended, also behind `then`, an async function or another join,
 * unless other code is waiting for it: it takes no signal and no cancellation, and starts no new try. A try that has
 * begun and a call that has been sent continue. Awaiting the loser again resumes it, or gives its result.
 * The workflow's end aborts a loser's try, unless the step has `cancellable: false`.
 *
 * A `receive` takes a signal only once it is awaited or has a callback. Code that the function does not await, such as
 * a loop that collects signals, gets those that no awaited `receive` takes.
 *
 * A failed operation rejects with a `Failure` that has the original's `kind`, `message` and JSON members, such as
 * `details`. A cancelled one rejects with {@link Cancelled}.
 */
export interface WorkflowContext<Signal extends string = string> {
  /**
   * Runs code that has effects, and records its result. The result, state, SQL and published messages commit together,
   * and a finished step never runs again. `key` is an idempotency key that is the same for all tries of this step.
   *
   * `failed(...)` and `deadLetter(...)` end the step, as does an HTTP error that would fail a plain handler. A
   * library's error with a 4xx status other than 401, 408, 409, 425 and 429 ends it with the kind `http-status`. Any
   * other error is retried with backoff. A result that cannot be written as JSON ends the step with the kind
   * `bad-result`, and using `w` inside it, except for `reportProgress`, with `nested-operation`. Names can repeat.
   *
   * Steps that are open together overlap. They can run in separate instances, so they share no variables.
   */
  step<T>(name: string, code: (key: string) => T, options?: StepOptions): Promise<Recorded<Awaited<T>>>;
  /**
   * Runs a step whose code gets `args` after its key. A replay with other arguments fails as `nondeterministic`, so a
   * recorded result cannot go to the wrong item of a loop.
   *
   * Arguments are JSON values, dates, sets, maps or bytes. Each try gets a copy of them as they were at this call; only
   * instances of other classes are shared. The order of keys, and of a set's or a map's entries, is not compared.
   */
  step<T, Args extends unknown[]>(
    name: string,
    code: (key: string, ...args: Args) => T,
    options: StepOptions & { args: readonly [...Args] },
  ): Promise<Recorded<Awaited<T>>>;
  /** Waits for this many milliseconds. */
  sleep(milliseconds: number): Promise<void>;
  /** Waits for the next signal of one of these types. A signal that arrived earlier is kept. */
  receive(types: Signal | readonly Signal[], options?: ReceiveOptions & { timeout?: undefined }): Promise<Message>;
  /** Waits for the next signal of one of these types. Gives undefined after `timeout` milliseconds. */
  receive(types: Signal | readonly Signal[], options: ReceiveOptions): Promise<Message | undefined>;
  /**
   * Sends a message to a queue, a topic or `topic/subscription`, and waits for its handler's reply or its workflow's
   * result. Gives the reply's JSON, undefined if there is no reply or body, or bytes if its content type is set and is
   * not JSON. Invalid JSON fails with the kind `bad-reply`. `T` is your description of the reply; it is not checked.
   */
  call<T = any>(entity: string, request: CallRequest): Promise<T>;
  /** Sets the JSON value that {@link workflowProgress} returns as `status`. At most 64 KiB. */
  setStatus(status: unknown): void;
  /**
   * Only in a step: replaces the JSON value that {@link workflowProgress} lists for this try in `uncommitted`. At most
   * 64 KiB. Readers can miss a value, so report the whole progress, not an increment.
   */
  reportProgress(value: unknown): void;
  /** Return it to start the function again with an empty journal, and with this JSON value as its message's body. */
  restart(input?: unknown): Restart;
}

/** The options of a step. */
export interface StepOptions {
  /** Milliseconds after the first try. A try that fails after that time ends the step with the kind `gave-up`. */
  giveUpAfter?: number;
  /** Milliseconds for each try, including its waits for responses. A try that takes longer fails. At least 1. */
  timeout?: number;
  /** When this many tries have failed, the step ends with the kind `gave-up`. At least 1. Default: no limit. */
  maxAttempts?: number;
  /** Whether a cancellation ends the wait between two tries. Default: true. */
  cancellable?: boolean;
}

/** The options of a `receive`. */
export interface ReceiveOptions {
  /** In milliseconds. */
  timeout?: number;
  /**
   * Takes only a signal whose JSON has these members with equal values, such as `{ approver: "legal" }`. Nested objects
   * match in the same way. Other signals stay kept, in order.
   */
  key?: object;
}

/** The message of a call. */
export interface CallRequest {
  /** Its event type. */
  type: string;
  /** Defaults to the workflow's session. */
  session?: string;
  /** Its body. */
  json?: unknown;
  /** Whether a cancellation of the workflow cancels the call. Pass `false` for a call that compensates. */
  cancellable?: boolean;
}

/** @internal */
declare const restarted: unique symbol;
/** The result of `w.restart`. */
export type Restart = { readonly [restarted]: unknown };

/**
 * A step's result after its round trip through JSON: a `Date` becomes a string, a `Set` an array, and a `Map` an
 * object. A `bigint` is read back as a number, a `bigint` or a string; see `stringifyJson`.
 */
export type Recorded<T> = T extends string | number | boolean | null | void | JsonNumber
  ? T
  : T extends bigint
    ? number | bigint | string
    : T extends {
          /** Returns the recorded form. */
          toJSON(): infer Json;
        }
      ? Json
      : T extends ReadonlySet<infer Item>
        ? Recorded<Item>[]
        : T extends ReadonlyMap<unknown, infer Value>
          ? Record<string, Recorded<Value>>
          : T extends (...values: never[]) => unknown
            ? undefined
            : T extends object
              ? { [Key in keyof T]: Recorded<T[Key]> }
              : T;

/**
 * The error with which a cancellation rejects the workflow's current waits. Catch it to run compensating steps, which
 * are not affected, and throw it again to end the workflow as `cancelled`.
 */
export class Cancelled extends Error {
  /** The host creates it. */
  constructor(reason: string);
  /** The reason that the application or the operator gave. */
  readonly reason: string;
}

/** The message type that cancels a session's workflows. Its optional JSON body is `{ workflow, reason, force }`. */
export const CANCEL_WORKFLOW: "sprag.CancelWorkflow";

/** The state of a workflow. */
export interface WorkflowProgress<Status = any, Output = any> {
  phase: "running" | "completed" | "cancelled" | "failed";
  /** The last value of `w.setStatus`. */
  status?: Status;
  /** The return value of a completed workflow. */
  output?: Output;
  /** Why it failed. */
  error?: { kind: string; text: string };
  /** Its open operations, such as `step pay` or `receive Approved`. */
  waitingFor: string[];
  /** The last reports of its running steps, in the order of their opening. Empty except in a query. */
  uncommitted: StepProgress[];
}

/** A value of `w.reportProgress`. It disappears when its try ends, and that try may still fail. */
export interface StepProgress<Value = any> {
  /** The step's name. */
  step: string;
  /** The number of the try, counted from 1. */
  attempt: number;
  /** The reported JSON value. */
  value: Value;
}

/**
 * For plain handlers and queries: the workflow of this type in the message's session. Undefined if it has not started,
 * or has expired.
 */
export function workflowProgress<Status = any, Output = any>(
  eventType: string,
): WorkflowProgress<Status, Output> | undefined;
