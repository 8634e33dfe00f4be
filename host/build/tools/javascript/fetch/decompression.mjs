// The engine's DecompressionStream ends without an error if its input is truncated.

import { inflateRawSync, inflateSync } from "node:zlib";

import "../node/globals/web-streams.mjs";

const EngineStream = globalThis.DecompressionStream;
/** A header, an empty block and the trailer. */
const SHORTEST_GZIP = 20;

/** @type {(chunk: unknown) => Uint8Array} */
function toBytes(chunk) {
  if (ArrayBuffer.isView(chunk)) return new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.byteLength);
  if (chunk instanceof ArrayBuffer) return new Uint8Array(chunk);
  throw new TypeError("DecompressionStream takes only an ArrayBuffer or a view of one");
}

/**
 * The engine's compiled code is much faster than `zlib`, and verifies the checksum if it gets that far. A complete
 * file ends with the length of its content, which shows that it has.
 * @type {() => ReadableWritablePair}
 */
function gunzip() {
  let inputLength = 0;
  let outputLength = 0;
  let lastFourBytes = 0;
  const input = new TransformStream({
    transform(chunk, controller) {
      const bytes = toBytes(chunk);
      inputLength += bytes.length;
      for (const byte of bytes.subarray(-4)) lastFourBytes = (lastFourBytes >>> 8) | (byte << 24);
      controller.enqueue(bytes);
    },
  });
  const output = new TransformStream({
    transform(bytes, controller) {
      outputLength += bytes.length;
      controller.enqueue(bytes);
    },
    flush() {
      if (inputLength >= SHORTEST_GZIP && lastFourBytes === (outputLength | 0)) return;
      throw new TypeError("DecompressionStream: the gzip data is truncated or corrupt");
    },
  });
  const readable = input.readable.pipeThrough(new EngineStream("gzip")).pipeThrough(output);
  return { readable, writable: input.writable };
}

/** @type {(decompress: (input: Uint8Array) => Uint8Array) => ReadableWritablePair} These formats state no length. */
function inflate(decompress) {
  /** @type {Uint8Array[]} */
  const chunks = [];
  return new TransformStream({
    transform: (chunk) => void chunks.push(toBytes(chunk).slice()),
    flush(controller) {
      let bytes;
      try {
        bytes = new Uint8Array(decompress(Buffer.concat(chunks)));
      } catch (cause) {
        throw new TypeError(`DecompressionStream: ${/** @type {Error} */ (cause).message}`, { cause });
      }
      if (bytes.length > 0) controller.enqueue(bytes);
    },
  });
}

/** @type {Record<string, () => ReadableWritablePair>} */
const FORMATS = { gzip: gunzip, deflate: () => inflate(inflateSync), "deflate-raw": () => inflate(inflateRawSync) };

class DecompressionStream {
  #pair;

  /** @param {string} format */
  constructor(format) {
    if (!Object.hasOwn(FORMATS, format)) {
      throw new TypeError(`DecompressionStream: the format must be gzip, deflate or deflate-raw, not ${format}`);
    }
    this.#pair = FORMATS[format]();
  }

  get readable() {
    return this.#pair.readable;
  }

  get writable() {
    return this.#pair.writable;
  }

  get [Symbol.toStringTag]() {
    return "DecompressionStream";
  }
}

Object.assign(globalThis, { DecompressionStream });
