/**
 * Key-value pairs that belong to the endpoint and commit with the run. Keys have up to 1,024 bytes and values up to 1
 * MiB.
 *
 * A run sees its own writes. If another run changes a key that this run has read, nothing commits and the run is
 * repeated.
 *
 * @module
 */

/** The value's bytes, or undefined. */
export function get(key: string): Uint8Array | undefined;
/** The value as UTF-8 text, or undefined. */
export function getText(key: string): string | undefined;
/** The value read by `parseJson`, or undefined. */
export function getJson<T = any>(key: string): T | undefined;
/**
 * A string is stored as UTF-8. With `ttl`, the key expires that many milliseconds after the commit, at most 3,650 days.
 * Without it, the key is permanent, even if it had a time to live.
 */
export function set(key: string, value: string | Uint8Array, options?: { ttl?: number }): void;
/** Like {@link set}, with the value written by `stringifyJson`. */
export function setJson(key: string, value: unknown, options?: { ttl?: number }): void;
/** Removing a missing key is not an error. */
export function remove(key: string): void;
/** Sets `value` if the key holds `expected`, and returns whether it did. Undefined means an absent key. */
export function compareAndSet(
  key: string,
  expected: string | Uint8Array | undefined,
  value: string | Uint8Array | undefined,
): boolean;
/** Entries whose key starts with `prefix`, in byte order, after the key `after`: at most `limit` (1 to 1,000). */
export function scan(
  prefix: string,
  options?: { after?: string; limit?: number },
): { key: string; value: Uint8Array }[];

/**
 * State that belongs to the session of the message being handled.
 *
 * Each session has its own keys. `sprag sessions show ID` lists them, and `sprag forget` erases them with the session.
 * They are stored as `$session/ID/KEY`, and that prefix counts towards a key's 1,024 bytes.
 *
 * In a message without a session, every method throws a failure of the kind `state-invalid`.
 */
export const session: SessionState;

/** The operations of {@link session}. Their keys, including those of a scan, have no prefix. */
export interface SessionState {
  /** The value's bytes, or undefined. */
  get(key: string): Uint8Array | undefined;
  /** The value as UTF-8 text, or undefined. */
  getText(key: string): string | undefined;
  /** The value read by `parseJson`, or undefined. */
  getJson<T = any>(key: string): T | undefined;
  /** A string is stored as UTF-8. With `ttl`, the key expires that many milliseconds after the commit. */
  set(key: string, value: string | Uint8Array, options?: { ttl?: number }): void;
  /** Like `set`, with the value written by `stringifyJson`. */
  setJson(key: string, value: unknown, options?: { ttl?: number }): void;
  /** Removing a missing key is not an error. */
  remove(key: string): void;
  /** Sets `value` if the key holds `expected`, and returns whether it did. Undefined means an absent key. */
  compareAndSet(
    key: string,
    expected: string | Uint8Array | undefined,
    value: string | Uint8Array | undefined,
  ): boolean;
  /** Entries whose key starts with `prefix`, in byte order, after the key `after`: at most `limit` (1 to 1,000). */
  scan(prefix: string, options?: { after?: string; limit?: number }): { key: string; value: Uint8Array }[];
}
