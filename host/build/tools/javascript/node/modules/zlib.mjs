// gzip and deflate, on the port of zlib in the `pako` package.

import { Transform } from "node:stream";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import * as pako from "pako";

import { toBytes, withCallback } from "../bytes.mjs";
import { checkInteger, nodeError } from "../errors.mjs";

const { Z_NO_FLUSH, Z_FULL_FLUSH, Z_FINISH, Z_OK, Z_STREAM_END, Z_NEED_DICT, Z_BUF_ERROR } = pako;
const ERROR_CODES = ["Z_NEED_DICT", "Z_STREAM_ERROR", "Z_DATA_ERROR", "Z_MEM_ERROR", "Z_BUF_ERROR"];

/** zlib selects the container through the window size. */
const FORMATS = /** @type {Record<string, (windowBits: number) => number>} */ ({
  Deflate: (bits) => bits,
  Inflate: (bits) => bits,
  Gzip: (bits) => bits + 16,
  Gunzip: (bits) => bits + 16,
  DeflateRaw: (bits) => -Math.max(bits, 9),
  InflateRaw: (bits) => -bits,
  Unzip: (bits) => bits + 32,
});

/** @typedef {import("node:zlib").ZlibOptions} Options */

class Codec {
  #stream = new pako.ZStream();
  #name;
  #isCompressing;
  #dictionary;
  #hasEnded = false;

  /**
   * @param {string} name
   * @param {Options} options
   */
  constructor(name, { level = -1, windowBits, memLevel = 8, strategy = 0, dictionary }) {
    this.#name = name;
    this.#isCompressing = /^(Deflate|Gzip)/.test(name);
    this.#dictionary = dictionary && toBytes("options.dictionary", dictionary);
    const bits = FORMATS[name](checkInteger("options.windowBits", windowBits || 15, 8, 15));
    if (this.#isCompressing) {
      checkInteger("options.level", level, -1, 9);
      checkInteger("options.memLevel", memLevel, 1, 9);
      checkInteger("options.strategy", strategy, 0, 4);
      pako.zlibDeflateInit2(this.#stream, level, 8, bits, memLevel, strategy, false);
      if (dictionary && name !== "Gzip") pako.zlibDeflateSetDictionary(this.#stream, this.#dictionary);
    } else {
      pako.zlibInflateInit2(this.#stream, bits);
      if (dictionary && name === "InflateRaw") pako.zlibInflateSetDictionary(this.#stream, this.#dictionary);
    }
  }

  /**
   * Passes the output to `emit` in chunks.
   * @type {(input: Uint8Array, flush: number, emit: (chunk: Buffer) => void) => void}
   */
  process(input, flush, emit) {
    const stream = Object.assign(this.#stream, { input, next_in: 0, avail_in: input.length });
    for (;;) {
      if (this.#hasEnded) {
        // A gzip file may have several members. Zeros after one are padding.
        const isGzip = this.#name === "Gunzip" || (this.#name === "Unzip" && input[stream.next_in] === 0x1f);
        if (!isGzip || !input[stream.next_in]) return;
        pako.zlibInflateReset(stream);
      }
      const output = new Uint8Array(16384);
      Object.assign(stream, { output, next_out: 0, avail_out: output.length });
      const status = (this.#isCompressing ? pako.zlibDeflate : pako.zlibInflate)(stream, flush);
      if (stream.next_out > 0) emit(Buffer.from(output.buffer, 0, stream.next_out));
      this.#hasEnded = status === Z_STREAM_END;
      if (status === Z_NEED_DICT) {
        if (!this.#dictionary) this.#fail(status, "Missing dictionary");
        if (pako.zlibInflateSetDictionary(stream, this.#dictionary) !== Z_OK) this.#fail(status, "Bad dictionary");
      } else if (status < 0 && status !== Z_BUF_ERROR) this.#fail(status, stream.msg);
      else if (!this.#hasEnded && stream.avail_out > 0) {
        if (flush === Z_FINISH) this.#fail(Z_BUF_ERROR, "unexpected end of file");
        return;
      }
    }
  }

  /** @type {(errno: number, message: string) => never} */
  #fail(errno, message) {
    throw Object.assign(new Error(message), { errno, code: ERROR_CODES.find((code) => pako[code] === errno) });
  }
}

/** @type {(name: string, input: unknown, options?: Options) => Buffer} */
function convert(name, input, options) {
  const { finishFlush = Z_FINISH, maxOutputLength = Infinity, info } = options ?? {};
  if (info) throw new Error("the info option of node:zlib is not available in handlers. Use the returned Buffer.");
  /** @type {Buffer[]} */
  const chunks = [];
  let length = 0;
  new Codec(name, options ?? {}).process(toBytes("buffer", input), finishFlush, (chunk) => {
    chunks.push(chunk);
    length += chunk.length;
    if (length <= maxOutputLength) return;
    throw nodeError(RangeError, "ERR_BUFFER_TOO_LARGE", `Cannot create a Buffer larger than ${maxOutputLength} bytes`);
  });
  return Buffer.concat(chunks);
}

/** The flush mode of each empty chunk that `flush` has queued. */
const flushModes = new WeakMap();

class ZlibStream extends Transform {
  bytesWritten = 0;

  /**
   * @param {string} name
   * @param {Options} options
   */
  constructor(name, options) {
    const codec = new Codec(name, options);
    /** @type {(chunk: Uint8Array, flush: number, done: (error?: any) => void) => void} */
    const run = (chunk, flush, done) => {
      try {
        codec.process(chunk, flush, (output) => this.push(output));
      } catch (error) {
        return done(error);
      }
      this.bytesWritten += chunk.length;
      done();
    };
    super({
      transform: (chunk, _, done) => run(chunk, flushModes.get(chunk) ?? options.flush ?? Z_NO_FLUSH, done),
      flush: (done) => run(new Uint8Array(), options.finishFlush ?? Z_FINISH, done),
    });
  }

  /** @type {(mode?: any, callback?: () => void) => void} */
  flush(mode, callback) {
    if (typeof mode !== "number") return this.flush(Z_FULL_FLUSH, mode ?? callback);
    const marker = Buffer.alloc(0);
    flushModes.set(marker, mode);
    if (!this.writableEnded) this.write(marker, callback);
    else if (callback) process.nextTick(callback);
  }

  /** @param {() => void} [callback] */
  close(callback) {
    if (callback) this.once("close", callback);
    this.destroy();
  }
}

/** @type {Record<string, unknown>} */
const zlib = {};
for (const name of Object.keys(FORMATS)) {
  const method = name[0].toLowerCase() + name.slice(1);
  const sync = (/** @type {unknown} */ input, /** @type {Options} */ options) => convert(name, input, options);
  const Stream = class extends ZlibStream {
    constructor(options = {}) {
      super(name, options ?? {});
    }
  };
  const create = (/** @type {Options} */ options) => new Stream(options);
  Object.assign(zlib, {
    [name]: Stream,
    [`create${name}`]: create,
    [`${method}Sync`]: sync,
    [method]: withCallback(sync),
  });
}

export default zlib;
