// Reads a declaration of message types. The handler SDK and the client have identical copies of this file.

/** The message types that a declaration lists. */
export type TypeOf<Messages> = keyof Messages & string;
/** The declared body of one message type, or undefined. */
export type BodyOf<Entry> = Entry extends unknown ? ("body" extends keyof Entry ? Entry["body"] : undefined) : never;
/** The declared reply of one message type, or undefined. */
export type ReplyOf<Entry> = Entry extends unknown ? ("reply" extends keyof Entry ? Entry["reply"] : undefined) : never;
/** A field that is optional only if its value can be undefined. */
export type Field<Name extends string, Value> = undefined extends Value
  ? { [Key in Name]?: Value }
  : { [Key in Name]: Value };

type Json = string | number | boolean | null | undefined | readonly Json[] | { [key: string]: Json };

/** A value after its trip through JSON. For example, a `Date` arrives as a string. */
export type Received<T> = T extends Json | Number
  ? T
  : T extends bigint
    ? number | bigint | string
    : T extends { toJSON: () => infer Written }
      ? Written
      : T extends ReadonlySet<infer Item>
        ? Received<Item>[]
        : T extends ReadonlyMap<unknown, infer Value>
          ? Record<string, Received<Value>>
          : T extends (...values: never[]) => unknown
            ? undefined
            : T extends object
              ? { [Key in keyof T]: Received<T[Key]> }
              : T;
