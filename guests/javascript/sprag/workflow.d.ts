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
 * The host replays the function from its journal whenever it needs it. Outside a step, `Date`, `Math.random` and
 * `crypto.randomUUID` give the same values in every replay, and state, SQL, HTTP, publishing, timers and random bytes
 * fail. A step's code does not run in a replay, so it passes values to the function only by returning them. Its other
 * changes to memory are undone.
 *
 * @module
 */

import { Failure } from "./index.js";
import type { JsonNumber, Message, NotInferred, Success, TypedMessage, WorkflowDefinition } from "./index.js";
import type { BodyOf, Field, Received, ReplyOf, TypeOf } from "./message-types.js";

/**
 * The code of a workflow. It returns its result as a JSON value, `w.restart(input)` or `discard(reason)`. An uncaught
 * error fails the workflow, and so does a rejection that has no handler when the function ends.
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
> extends Omit<WorkflowContext<Signal>, "receive" | "call" | "scope" | "restart"> {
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
    request: Omit<CallRequest<Received<ReplyOf<Messages[Called]>>>, "type" | "json"> & { type: Called } & Field<
        "json",
        BodyOf<Messages[Called]>
      >,
  ): Promise<Received<ReplyOf<Messages[Called]>>>;
  /** With the reply's type as an explicit type argument, a call is not checked. */
  call<Reply = never>(
    entity: string,
    request: [Reply] extends [never] ? never : CallRequest<NotInferred<Reply>>,
  ): Promise<NotInferred<Reply>>;
  /** Runs `body` in a new scope. See {@link WorkflowContext.scope}. */
  scope<T>(body: (w: TypedWorkflowContext<Messages, Type, Signal>) => T, options?: ScopeOptions): Promise<Awaited<T>>;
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
 * The operations of one scope of a workflow. Each is open from its call until it has an outcome, and progresses whether
 * or not anything awaits it, so `Promise.all` runs several concurrently. In a cancelled scope, open and later
 * operations throw {@link Cancelled}. The end of the workflow's function cancels what is still open.
 *
 * `Promise.race` and `Promise.any` fail the workflow. Use a `receive` with several types, `scope` or `wait` instead.
 *
 * A failed operation rejects with a `Failure` that has the original's `kind`, `message` and JSON members, such as
 * `details`.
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
   * The code sees the variables as they were when the function next waited, so values that change belong in `args`.
   */
  step<T>(
    name: string,
    code: (key: string) => T,
    options?: StepOptions & { args?: undefined } & UndoOption<Recorded<Awaited<T>>, []>,
  ): Promise<Recorded<Awaited<T>>>;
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
    options: StepOptions & { args: readonly [...Args] } & UndoOption<Recorded<Awaited<T>>, NotInferred<Args>>,
  ): Promise<Recorded<Awaited<T>>>;
  /** Waits for this many milliseconds. */
  sleep(milliseconds: number, options?: OperationOptions): Promise<void>;
  /** Waits for the next signal of one of these types. A signal that arrived earlier is kept. */
  receive(types: Signal | readonly Signal[], options?: ReceiveOptions & { timeout?: undefined }): Promise<Message>;
  /** Waits for the next signal of one of these types. Gives undefined after `timeout` milliseconds. */
  receive(types: Signal | readonly Signal[], options: ReceiveOptions): Promise<Message | undefined>;
  /**
   * Sends a message to a queue, a topic or `topic/subscription`, and waits for its handler's reply or its workflow's
   * result. Gives the reply's JSON, undefined if there is no reply or body, or bytes if its content type is set and is
   * not JSON. Invalid JSON fails with the kind `bad-reply`. `T` is your description of the reply; it is not checked.
   */
  call<T = any>(entity: string, request: CallRequest<NotInferred<T>>): Promise<T>;
  /**
   * Runs `body` with the `w` of a new scope. When the body returns or throws, the scope is cancelled, and this promise
   * settles once nothing in it is open.
   *
   * The timeout cancels the operations that were opened through that `w`. A body that still succeeds keeps its result;
   * one that ends with `Cancelled` gives {@link TimedOut}. If a shielded operation or a nested scope fails after the
   * body has ended, the scope fails with that error. Before it throws, the undos of its successful operations run.
   */
  scope<T>(body: (w: WorkflowContext<Signal>) => T, options?: ScopeOptions): Promise<Awaited<T>>;
  /**
   * Gives the value or the error of the first promise that settles, and cancels nothing. If another of them fails
   * later, that is logged as a warning, and fails the workflow only if you await it.
   */
  wait<T extends readonly unknown[] | []>(
    promises: T,
    options?: WaitOptions & { timeout?: undefined },
  ): Promise<Awaited<T[number]>>;
  /**
   * Gives the first promise's value or error, or undefined after `timeout` milliseconds. A promise without a value gives
   * `true`. It cancels nothing.
   */
  wait<T extends readonly unknown[] | []>(
    promises: T,
    options: WaitOptions,
  ): Promise<OrTrue<Awaited<T[number]>> | undefined>;
  /** As for an array, with a set or another iterable of promises. */
  wait<T>(promises: Iterable<T>, options?: WaitOptions): Promise<OrTrue<Awaited<T>> | undefined>;
  /** Makes the operations that have succeeded in this scope so far final, so that their undos never run. */
  dropUndos(): void;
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

/** The options of every operation and scope. */
export interface OperationOptions {
  /** `false` shields it from the cancellation of the scopes around it. Default: true. */
  cancellable?: boolean;
}

/** The options of a scope. A shielded scope still obeys its own timeout and end. */
export interface ScopeOptions extends OperationOptions {
  /** Milliseconds after which the scope is cancelled. */
  timeout?: number;
}

type OrTrue<T> = T extends void ? true : T;

/** The options of `w.wait`. The timeout is a sleep in the scope of `w`, and `cancellable` applies to that sleep. */
export interface WaitOptions extends OperationOptions {
  /** In milliseconds. */
  timeout?: number;
}

/** The options of a step. A cancellation lets a running try finish. Only a step with an undo is retried then. */
export interface StepOptions extends OperationOptions {
  /** Milliseconds after the first try. A try that fails after that time ends the step with the kind `gave-up`. */
  giveUpAfter?: number;
  /** Milliseconds for each try, including its waits for responses. A try that takes longer fails. At least 1. */
  timeout?: number;
  /** When this many tries have failed, the step ends with the kind `gave-up`. At least 1. Default: no limit. */
  maxAttempts?: number;
}

/** The option of a step or a call that can be reversed. */
export interface UndoOption<Result, Args extends readonly unknown[]> {
  /**
   * Reverses the operation. If that succeeds, and a scope around it then ends with an error or the workflow ends as
   * cancelled, the host runs this as a shielded step with a key of its own. The latest undo runs first. It sees the
   * variables as the operation's own code did.
   *
   * Once a step with an undo has been tried, it is retried until it has an outcome even if it is cancelled. It
   * therefore cannot have `giveUpAfter` or `maxAttempts`.
   */
  undo?: (key: string, result: NotInferred<Result>, ...args: Args) => unknown;
}

/** The options of a `receive`. */
export interface ReceiveOptions extends OperationOptions {
  /** In milliseconds. */
  timeout?: number;
  /**
   * Takes only a signal whose JSON has these members with equal values, such as `{ approver: "legal" }`. Nested objects
   * match in the same way. Other signals stay kept, in order.
   */
  key?: object;
}

/** The message of a call. A cancellation cancels a called workflow, and the call ends when the callee has. */
export interface CallRequest<Reply = any> extends OperationOptions, UndoOption<Reply, any[]> {
  /** Its event type. */
  type: string;
  /** Defaults to the workflow's session. */
  session?: string;
  /** Its body. */
  json?: unknown;
  /** The values that tell repeated calls apart. A replay compares them as it does a step's. They are not sent. */
  args?: readonly unknown[];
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
 * The error of the open and later operations in a cancelled scope. When it leaves the function of a cancelled
 * workflow, the undos run and the workflow ends as `cancelled`.
 */
export class Cancelled extends Error {
  /** The host creates it. */
  constructor(reason: string);
  /** The reason that the application or the operator gave, or that its scope has timed out or ended. */
  readonly reason: string;
}

/** The error of a scope whose timeout has stopped its body. It is not a {@link Cancelled}. */
export class TimedOut extends Failure {
  /** `w.scope` creates it. */
  constructor(text: string);
  readonly kind: "timed-out";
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
