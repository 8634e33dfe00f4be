// Records which streams have been read or cancelled, because the engine does not report it. `bodyUsed` depends on it.

import "../node/globals/web-streams.mjs";

/** @type {WeakSet<object>} */
const disturbed = new WeakSet();
/** @type {WeakMap<object, object>} The stream of each reader that holds a lock. */
const streams = new WeakMap();

/** @type {(stream: object) => boolean} */
export const isDisturbed = (stream) => disturbed.has(stream);

/** @type {(owner: any, name: string, observe: (target: object, result: any) => unknown) => void} */
function afterCall(owner, name, observe) {
  const original = owner[name];
  /** @type {(this: object, ...values: unknown[]) => unknown} */
  const method = function (...values) {
    const result = original.apply(this, values);
    observe(this, result);
    return result;
  };
  owner[name] = Object.defineProperty(method, "name", { value: name });
}

/** @param {object} reader */
function disturbStreamOf(reader) {
  const stream = streams.get(reader);
  if (stream) disturbed.add(stream);
}

afterCall(ReadableStream.prototype, "getReader", (stream, reader) => streams.set(reader, stream));
for (const name of ["cancel", "pipeTo", "pipeThrough"]) {
  afterCall(ReadableStream.prototype, name, (stream) => disturbed.add(stream));
}
afterCall(ReadableStreamDefaultReader.prototype, "read", disturbStreamOf);
afterCall(ReadableStreamDefaultReader.prototype, "cancel", disturbStreamOf);
afterCall(ReadableStreamDefaultReader.prototype, "releaseLock", (reader) => streams.delete(reader));
