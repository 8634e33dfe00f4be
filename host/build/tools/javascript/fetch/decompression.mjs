// The engine's DecompressionStream ends without an error if its input is truncated, and reads only one gzip member.

import { gunzipSync, inflateRawSync, inflateSync } from "node:zlib";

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

/** @type {(decompress: (input: Uint8Array) => Uint8Array, chunks: Uint8Array[]) => Uint8Array} */
function decompressAll(decompress, chunks) {
  try {
    return new Uint8Array(decompress(Buffer.concat(chunks)));
  } catch (cause) {
    throw new TypeError(`DecompressionStream: ${/** @type {Error} */ (cause).message}`, { cause });
  }
}

/**
 * The engine's compiled code is much faster than `zlib`, and verifies the checksum if it gets that far. A complete
 * file ends with the length of its content, which shows that it has.
 *
 * The engine fails on a second member as it does on corrupt data. `zlib` then reads the whole input again, and gives
 * either the rest of the output or the error.
 * @type {() => ReadableWritablePair}
 */
function gunzip() {
  /** @type {Uint8Array[]} */
  const chunks = [];
  let inputLength = 0;
  let outputLength = 0;
  let lastFourBytes = 0;
  let hasEngineFailed = false;
  const noteFailure = () => void (hasEngineFailed = true);
  const engine = new EngineStream("gzip");
  const writer = engine.writable.getWriter();
  /** @type {Promise<void>} */
  let forwarded;
  return new TransformStream({
    start(controller) {
      const write = (/** @type {Uint8Array} */ bytes) => {
        outputLength += bytes.length;
        controller.enqueue(bytes);
      };
      forwarded = engine.readable.pipeTo(new WritableStream({ write })).catch(noteFailure);
    },
    transform(chunk) {
      const bytes = toBytes(chunk).slice();
      chunks.push(bytes);
      inputLength += bytes.length;
      for (const byte of bytes.subarray(-4)) lastFourBytes = (lastFourBytes >>> 8) | (byte << 24);
      return writer.write(bytes).catch(noteFailure);
    },
    async flush(controller) {
      await writer.close().catch(noteFailure);
      await forwarded;
      if (hasEngineFailed) {
        const rest = decompressAll(gunzipSync, chunks).slice(outputLength);
        if (rest.length > 0) controller.enqueue(rest);
      } else if (inputLength < SHORTEST_GZIP || lastFourBytes !== (outputLength | 0)) {
        throw new TypeError("DecompressionStream: the gzip data is truncated or corrupt");
      }
    },
  });
}

/** @type {(decompress: (input: Uint8Array) => Uint8Array) => ReadableWritablePair} These formats state no length. */
function inflate(decompress) {
  /** @type {Uint8Array[]} */
  const chunks = [];
  return new TransformStream({
    transform: (chunk) => void chunks.push(toBytes(chunk).slice()),
    flush(controller) {
      const bytes = decompressAll(decompress, chunks);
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
