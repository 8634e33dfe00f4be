// Fills gaps in the engine's web streams.

import { ignoreRejectionsWith } from "../../rejections.mjs";

/** @type {any} */
const Stream = ReadableStream;

const { pipeTo } = ReadableStream.prototype;

// When a write fails, the engine's pipe also leaves an unhandled rejection of its own.
/** @type {ReadableStream["pipeTo"]} */
ReadableStream.prototype.pipeTo = function (destination, options) {
  return pipeTo.call(this, destination, options).catch((error) => {
    ignoreRejectionsWith(error);
    throw error;
  });
};

/** @type {ReadableStream["pipeThrough"]} */
ReadableStream.prototype.pipeThrough = function ({ readable, writable }, options) {
  if (!(readable instanceof ReadableStream && writable instanceof WritableStream) || this.locked || writable.locked) {
    throw new TypeError(
      "pipeThrough needs an unlocked stream, and a pair of a readable and an unlocked writable stream",
    );
  }
  // A failure reaches the reader of `readable`.
  pipeTo.call(this, writable, options).catch(ignoreRejectionsWith);
  return readable;
};

/** @this {ReadableStream} */
async function* values({ preventCancel = false } = {}) {
  const reader = this.getReader();
  let isSuspended = false;
  try {
    for (let next = await reader.read(); !next.done; next = await reader.read()) {
      isSuspended = true;
      yield next.value;
      isSuspended = false;
    }
  } finally {
    if (isSuspended && !preventCancel) await reader.cancel();
    reader.releaseLock();
  }
}

Stream.prototype.values ??= values;
Stream.prototype[Symbol.asyncIterator] ??= values;

Stream.from ??= (/** @type {any} */ iterable) => {
  const iterator = iterable[Symbol.asyncIterator]?.() ?? iterable[Symbol.iterator]();
  /** @type {UnderlyingDefaultSource} */
  const source = {
    async pull(controller) {
      const { done, value } = await iterator.next();
      if (done) controller.close();
      else controller.enqueue(await value);
    },
    cancel: (reason) => iterator.return?.(reason),
  };
  return new ReadableStream(source, { highWaterMark: 0 });
};

/** @type {(convert: (chunk: any) => string | Uint8Array, finish: () => string | Uint8Array) => object} */
function transformPair(convert, finish) {
  /** @type {(controller: TransformStreamDefaultController, output: string | Uint8Array) => void} */
  const enqueue = (controller, output) => void (output.length > 0 && controller.enqueue(output));
  const { readable, writable } = new TransformStream({
    transform: (chunk, controller) => enqueue(controller, convert(chunk)),
    flush: (controller) => enqueue(controller, finish()),
  });
  return { readable, writable };
}

class TextDecoderStream {
  /** @param {ConstructorParameters<typeof TextDecoder>} options */
  constructor(...options) {
    const decoder = new TextDecoder(...options);
    const { encoding, fatal, ignoreBOM } = decoder;
    const convert = (/** @type {Uint8Array} */ chunk) => decoder.decode(chunk, { stream: true });
    Object.assign(
      this,
      { encoding, fatal, ignoreBOM },
      transformPair(convert, () => decoder.decode()),
    );
  }
}

class TextEncoderStream {
  encoding = "utf-8";

  constructor() {
    const encoder = new TextEncoder();
    // A chunk may end in the middle of a surrogate pair.
    let pending = "";
    const convert = (/** @type {unknown} */ chunk) => {
      const text = pending + chunk;
      pending = /[\ud800-\udbff]/.test(text.slice(-1)) ? text.slice(-1) : "";
      return encoder.encode(text.slice(0, text.length - pending.length));
    };
    Object.assign(
      this,
      transformPair(convert, () => encoder.encode(pending)),
    );
  }
}

Object.assign(globalThis, { TextDecoderStream, TextEncoderStream });
