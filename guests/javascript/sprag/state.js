// Key-value pairs that belong to the endpoint and commit with the run. Needs the import in `wit/world.wit` and
// `grant = ["state"]` in `sprag.toml`.
//
// A run sees its own writes. If another run changes a key that this run has read, nothing commits and the run is
// repeated. Values are bytes; a string is stored as UTF-8, and `getJson` and `setJson` convert JSON.

import * as state from 'sprag:handler/state@0.1.7';

import * as check from './arguments.js';
import { direct } from './direct.js';
import { answered, failed, toHostFailure } from './index.js';
import { parseJson, toStateJson } from './json.js';
import { currentSessionId, enterSession, sessionPrefix } from './session.js';
import { announceEffect } from './sql-scope.js';

const MAX_KEY_BYTES = 1024;

const utf8Decoder = new TextDecoder('utf-8', { fatal: true });

/** @param {Uint8Array} value */
const copy = (value) => value.slice();
/** @param {Uint8Array} value */
const decode = (value) => utf8Decoder.decode(value);

/** @type {<T>(key: unknown, convert: (value: Uint8Array) => T) => T | undefined} */
function read(key, convert) {
  const text = check.toText('key', key);
  try {
    if (direct !== undefined) return direct.getState(text, convert);
    const value = state.get(text);
    return value && convert(value);
  } catch (error) {
    throw toHostFailure('state', error);
  }
}

// The value's bytes, or undefined.
export function get(key, ...extra) {
  if (extra.length > 0) check.noMoreArguments('state.get(key)', extra);
  return read(key, copy);
}

export function getText(key, ...extra) {
  if (extra.length > 0) check.noMoreArguments('state.getText(key)', extra);
  return read(key, decode);
}

export function getJson(key, ...extra) {
  if (extra.length > 0) check.noMoreArguments('state.getJson(key)', extra);
  return read(key, parseJson);
}

const SET_OPTIONS = ['ttl'];

// With `{ ttl }`, the key expires that many milliseconds after the commit. Without it, the key is permanent.
export function set(key, value, options, ...extra) {
  if (extra.length > 0) check.noMoreArguments('state.set(key, value, options)', extra);
  const text = check.toText('key', key);
  const content = typeof value === 'string' ? check.toText('value', value) : check.toBytes('value', value, 'setJson');
  const ttl = options === undefined ? undefined : check.toOptions('options', options, SET_OPTIONS).ttl;
  const millis = ttl === undefined || ttl === null ? undefined : check.toDuration('ttl', ttl);
  announceEffect();
  try {
    if (millis !== undefined) state.setWithTtl(text, check.toBytes('value', content), millis);
    else if (direct !== undefined) direct.setState(text, content);
    else state.set(text, check.toBytes('value', content));
  } catch (error) {
    throw toHostFailure('state', error);
  }
}

export function setJson(key, value, options, ...extra) {
  if (extra.length > 0) check.noMoreArguments('state.setJson(key, value, options)', extra);
  set(key, toStateJson('value', value), options);
}

// Removing a missing key is not an error.
export function remove(key, ...extra) {
  check.noMoreArguments('state.remove(key)', extra);
  announceEffect();
  answered('state', () => state.delete(check.toText('key', key)));
}

// Sets `value` if the key holds `expected`, and returns whether it did. Undefined means an absent key.
export function compareAndSet(key, expected, value, ...extra) {
  check.noMoreArguments('state.compareAndSet(key, expected, value)', extra);
  const before = check.optional(check.toBytes, 'expected', expected);
  const after = check.optional(check.toBytes, 'value', value);
  announceEffect();
  return answered('state', () => state.compareAndSet(check.toText('key', key), before, after));
}

// Entries `{ key, value }` whose key starts with `prefix`, in byte order of the keys, after the key `after`, at most `limit` (1 to 1,000).
export function scan(prefix, options = {}, ...extra) {
  check.noMoreArguments('state.scan(prefix, options)', extra);
  const { after, limit = 1000 } = check.toOptions('options', options, ['after', 'limit']);
  const start = check.optional(check.toText, 'after', after);
  const count = Number(check.toInteger('limit', limit, 0n, 2n ** 32n - 1n));
  return answered('state', () => state.scan(check.toText('prefix', prefix), start, count));
}

// The same operations on the keys of the message's session.
/** @type {import('./state.js').SessionState} */
export const session = {
  get: (key, ...rest) => get(storedKey(key), ...rest),
  getText: (key, ...rest) => getText(storedKey(key), ...rest),
  getJson: (key, ...rest) => getJson(storedKey(key), ...rest),
  set: (key, ...rest) => set(storedKey(key), ...rest),
  setJson: (key, ...rest) => setJson(storedKey(key), ...rest),
  remove: (key, ...rest) => remove(storedKey(key), ...rest),
  compareAndSet: (key, ...rest) => compareAndSet(storedKey(key), ...rest),
  scan(prefix, options = {}, ...extra) {
    check.noMoreArguments('state.session.scan(prefix, options)', extra);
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
globalThis[Symbol.for('sprag.runtime')]?.warmUps?.push(() => {
  enterSession({ sessionId: 's' });
  session.setJson('a', { b: session.getJson('a') ?? [1] }, {});
  set('c', getText('c') ?? 'd');
});
