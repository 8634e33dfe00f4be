// The fake of sprag:handler/state.

import { MAX_MILLIS, Run } from "./run.js";
import { byKeyBytes, hostError } from "./values.js";

/** @param {string} key */
function checkKey(key) {
  if (key === "" || Buffer.byteLength(key) > 1024) throw hostError("invalid", "a key must have 1 to 1024 bytes");
  if (key.startsWith("$sprag/timer/")) throw hostError("invalid", "keys under $sprag/timer/ are reserved");
  if (key.startsWith("$sprag/call/")) throw hostError("invalid", "keys under $sprag/call/ are reserved");
}

/** @type {(key: string) => Uint8Array | undefined} */
export function get(key) {
  checkKey(key);
  const { writes, state } = Run.current();
  return (writes.has(key) ? writes : state).get(key)?.slice();
}

/** @type {(key: string, value?: Uint8Array) => void} */
function write(key, value) {
  checkKey(key);
  if (value && value.length > 1 << 20) throw hostError("invalid", "a value must not exceed 1 MiB");
  const run = Run.current();
  if (!run.writes.has(key)) run.outputBytes += Buffer.byteLength(key) + 64;
  run.outputBytes += (value?.length ?? 0) - (run.writes.get(key)?.length ?? 0);
  if (run.outputBytes > run.limits.outgoingBytes) {
    run.exceededLimit = "published messages and state writes exceed limits.outgoingBytes";
    throw new Error(run.exceededLimit);
  }
  run.writes.set(key, value?.slice());
  run.expiries.delete(key);
}

export { write as set, write as delete };

/** @type {(key: string, value: Uint8Array, ttl: bigint) => void} */
export function setWithTtl(key, value, ttl) {
  if (ttl < 1 || ttl > MAX_MILLIS) throw hostError("invalid", "a time to live must be between 1 ms and 3650 days");
  write(key, value);
  Run.current().expiries.set(key, Date.now() + Number(ttl));
}

/** @type {(key: string, expected?: Uint8Array, value?: Uint8Array) => boolean} */
export function compareAndSet(key, expected, value) {
  const actual = get(key);
  const matches = actual && expected ? Buffer.compare(actual, expected) === 0 : actual === expected;
  if (matches) write(key, value);
  return matches;
}

/** @type {(prefix: string, after: string | undefined, limit: number) => object[]} */
export function scan(prefix, after = "", limit) {
  if (limit < 1 || limit > 1000) throw hostError("invalid", "the limit of a scan must be 1 to 1000");
  [prefix, after].filter((key) => Buffer.byteLength(key) > 1024).forEach(checkKey);
  const { writes, state } = Run.current();
  return [...new Map([...state, ...writes])]
    .filter(([key, value]) => value && key.startsWith(prefix) && byKeyBytes([key, value], [after, null]) > 0)
    .sort(byKeyBytes)
    .slice(0, limit)
    .map(([key, value]) => ({ key, value: value?.slice() }));
}
