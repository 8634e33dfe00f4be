/**
 * Adds methods or constructors to a built-in object. Like the native ones, they are not enumerable.
 * @type {(target: object, members: object) => void}
 */
export function define(target, members) {
  for (const [name, value] of Object.entries(members)) {
    Object.defineProperty(target, name, { value, writable: true, configurable: true });
  }
}

/**
 * Remembers results. The cache is emptied when it is full, because keys may come from messages.
 * @type {<Value>(compute: (key: string) => Value) => (key: string) => Value}
 */
export function memoize(compute) {
  const results = new Map();
  return (key) => {
    if (!results.has(key)) {
      if (results.size >= 10_000) results.clear();
      results.set(key, compute(key));
    }
    return results.get(key);
  };
}
