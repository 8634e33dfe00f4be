// Key-value pairs that belong to the endpoint and commit with the run. Needs the import in `wit/world.wit` and
// `grant = ["state"]` in `sprag.toml`.
//
// A run sees its own writes. If another run changes a key that this run has read, nothing commits and the run is
// repeated. Values are bytes; a string is stored as UTF-8, and `getJson` and `setJson` convert JSON.

import * as state from 'sprag:handler/state@0.1.7';

import * as check from './arguments.js';
import { answered, failed } from './index.js';
import { parseJson, toStateJson } from './json.js';
import { currentSessionId, sessionPrefix } from './session.js';

const MAX_KEY_BYTES = 1024;

// The value's bytes, or undefined.
export function get(key) {
  return answered('state', () => state.get(check.toText('key', key)));
}

export function getText(key) {
  const value = get(key);
  return value === undefined ? undefined : new TextDecoder('utf-8', { fatal: true }).decode(value);
}

export function getJson(key) {
  const value = get(key);
  return value === undefined ? undefined : parseJson(value);
}

// With `{ ttl }`, the key expires that many milliseconds after the commit. Without it, the key is permanent.
export function set(key, value, options) {
  const text = check.toText('key', key);
  const bytes = check.toBytes('value', value, 'setJson');
  const ttl = options === undefined ? undefined : check.toOptions('options', options, ['ttl']).ttl;
  const millis = check.optional(check.toDuration, 'ttl', ttl);
  answered('state', () => (millis === undefined ? state.set(text, bytes) : state.setWithTtl(text, bytes, millis)));
}

export function setJson(key, value, options) {
  set(key, toStateJson('value', value), options);
}

// Removing a missing key is not an error.
export function remove(key) {
  answered('state', () => state.delete(check.toText('key', key)));
}

// Sets `value` if the key holds `expected`, and returns whether it did. Undefined means an absent key.
export function compareAndSet(key, expected, value) {
  const before = check.optional(check.toBytes, 'expected', expected);
  const after = check.optional(check.toBytes, 'value', value);
  return answered('state', () => state.compareAndSet(check.toText('key', key), before, after));
}

// Entries `{ key, value }` whose key starts with `prefix`, in byte order of the keys, after the key `after`, at most `limit` (1 to 1,000).
export function scan(prefix, options = {}) {
  const { after, limit = 1000 } = check.toOptions('options', options, ['after', 'limit']);
  const start = check.optional(check.toText, 'after', after);
  const count = Number(check.toInteger('limit', limit, 0n, 2n ** 32n - 1n));
  return answered('state', () => state.scan(check.toText('prefix', prefix), start, count));
}

// The same operations on the keys of the message's session.
/** @type {import('./state.js').SessionState} */
export const session = {
  get: (key) => get(storedKey(key)),
  getText: (key) => getText(storedKey(key)),
  getJson: (key) => getJson(storedKey(key)),
  set: (key, value, options) => set(storedKey(key), value, options),
  setJson: (key, value, options) => setJson(storedKey(key), value, options),
  remove: (key) => remove(storedKey(key)),
  compareAndSet: (key, expected, value) => compareAndSet(storedKey(key), expected, value),
  scan(prefix, options = {}) {
    const { after, limit } = check.toOptions('options', options, ['after', 'limit']);
    const start = check.optional(check.toText, 'after', after);
    const keyPrefix = currentPrefix();
    const storedPrefix = joinKey(keyPrefix, check.toText('prefix', prefix));
    const storedAfter = start === undefined ? undefined : joinKey(keyPrefix, start);
    const entries = scan(storedPrefix, { after: storedAfter, limit });
    return entries.map(({ key, value }) => ({ key: key.slice(keyPrefix.length), value }));
  },
};

/** @type {() => string} */
function currentPrefix() {
  const sessionId = currentSessionId();
  if (!sessionId) {
    throw invalid('state.session needs a session, but this message has none; send it with a session id, or use state');
  }
  return sessionPrefix(sessionId);
}

/** @type {(key: unknown) => string} */
function storedKey(key) {
  const text = check.toText('key', key);
  const keyPrefix = currentPrefix();
  if (text === '') throw invalid('the key is empty');
  return joinKey(keyPrefix, text);
}

/** @type {(keyPrefix: string, key: string) => string} */
function joinKey(keyPrefix, key) {
  const joined = keyPrefix + key;
  // A UTF-16 code unit has at most three bytes in UTF-8, so most keys need no encoding.
  if (joined.length * 3 <= MAX_KEY_BYTES || byteLength(joined) <= MAX_KEY_BYTES) return joined;
  throw invalid(
    `the key has ${byteLength(key)} bytes and its session's prefix ${byteLength(keyPrefix)}, but together they can ` +
      `have at most ${MAX_KEY_BYTES}; shorten the key or the session id`,
  );
}

/** @type {(text: string) => number} */
function byteLength(text) {
  return new TextEncoder().encode(text).length;
}

/** The same failure as for a key that the host refuses. @type {(text: string) => Error} */
function invalid(text) {
  return Object.assign(failed('state-invalid', text), { cause: { tag: 'invalid', val: text } });
}

// `sprag build` runs this against a fake host.
globalThis[Symbol.for('sprag.runtime')]?.warmUps?.push(() => setJson('a', getJson('a') ?? 1));
