// A zlib stream in the host.
//
// The host's state is not part of a snapshot, and is not undone after a step. A codec therefore keeps a journal of its
// calls, and repeats them on a new stream if the host no longer has the state that it expects.

import { toBytes } from "./bytes.mjs";
import { compute } from "./compute.mjs";
import { checkInteger } from "./errors.mjs";

export const Z_NO_FLUSH = 0;
export const Z_FULL_FLUSH = 3;
export const Z_FINISH = 4;
const Z_BLOCK = 5;
/** @type {Record<number, string>} */
const ERROR_CODES = {
  2: "Z_NEED_DICT",
  "-2": "Z_STREAM_ERROR",
  "-3": "Z_DATA_ERROR",
  "-4": "Z_MEM_ERROR",
  "-5": "Z_BUF_ERROR",
};

/** The host consumes no more in one call. */
const PIECE = 16 << 10;
/** A longer journal is dropped, so that a stream's length is not limited by memory. */
const MAX_JOURNAL_BYTES = 8 << 20;
const ENTRY_BYTES = 128;
const LOST =
  "this node:zlib stream cannot continue: after 8 MiB of input, it must stay in the top-level code, workflow function " +
  "or step that has written to it, and open streams must fit in limits.memory. Create and end the stream in one place.";

/** @type {Record<string, string>} The format of each class of node:zlib. */
export const FORMATS = {
  Deflate: "zlib",
  Inflate: "zlib",
  Gzip: "gzip",
  Gunzip: "gzip",
  DeflateRaw: "raw",
  InflateRaw: "raw",
  Unzip: "detect",
};

/** @typedef {{ consumed: number, data: Uint8Array, status: { tag: string, val?: any } }} Output */

let lastId = 0n;

export class Codec {
  #options;
  /** @type {bigint | undefined} Set while the host has a stream for it. */
  #id;
  /** @type {{ input: Uint8Array, flush: number }[] | undefined} */
  #journal = [];
  #journalBytes = 0;
  #hasEnded = false;
  #isClosed = false;

  /**
   * @param {string} name A key of `FORMATS`.
   * @param {import("node:zlib").ZlibOptions} options
   */
  constructor(name, { level = -1, windowBits, memLevel = 8, strategy = 0, dictionary }) {
    const checkCompression = () => ({
      level: checkInteger("options.level", level, -1, 9),
      memoryLevel: checkInteger("options.memLevel", memLevel, 1, 9),
      strategy: checkInteger("options.strategy", strategy, 0, 4),
    });
    this.#options = {
      format: FORMATS[name],
      windowBits: checkInteger("options.windowBits", windowBits || 15, 8, 15),
      compression: /^(Deflate|Gzip)/.test(name) ? checkCompression() : undefined,
      dictionary: new Uint8Array(toBytes("options.dictionary", dictionary ?? "")),
    };
  }

  /** Saves the journal's cost in a codec that gets all its input at once. */
  dropJournal() {
    this.#journal = undefined;
  }

  /**
   * Passes the output to `emit` in chunks.
   * @type {(chunk: Uint8Array, flush: number, emit: (chunk: Uint8Array) => void) => void}
   */
  process(chunk, flush, emit) {
    checkInteger("flush", flush, Z_NO_FLUSH, Z_BLOCK);
    // The caller may reuse its buffer, to which the journal would refer.
    const input = this.#journal && chunk.length <= MAX_JOURNAL_BYTES ? new Uint8Array(chunk) : chunk;
    let offset = 0;
    // `emit` may close the codec.
    while (!this.#isClosed) {
      if (this.#hasEnded && !this.#startsMember(input[offset])) return;
      const isLast = offset + PIECE >= input.length;
      const { consumed, data, status } = this.#write(
        input.subarray(offset, offset + PIECE),
        isLast ? flush : Z_NO_FLUSH,
      );
      offset += consumed;
      this.#hasEnded = status.tag === "ended";
      if (this.#hasEnded || status.tag === "failed") this.#forgetStream();
      if (data.length > 0) emit(data);
      if (status.tag === "failed") {
        const { code, message } = status.val;
        throw Object.assign(new Error(message), { errno: code, code: ERROR_CODES[code] });
      }
      if (status.tag === "needs-input" && isLast) return;
    }
  }

  close() {
    this.#isClosed = true;
    if (this.#id !== undefined) compute().zlibClose(this.#id);
    this.#forgetStream();
  }

  /** @param {number | undefined} byte A gzip file may have several members. Zeros after one are padding. */
  #startsMember(byte) {
    const { format, compression } = this.#options;
    return !compression && (format === "gzip" ? Boolean(byte) : format === "detect" && byte === 0x1f);
  }

  #forgetStream() {
    this.#id = undefined;
    this.#journal &&= [];
    this.#journalBytes = 0;
  }

  /** @type {(input: Uint8Array, flush: number) => Output} */
  #write(input, flush) {
    if (this.#id === undefined) this.#open();
    let output = this.#call(input, flush);
    if (!output) {
      this.#rebuild();
      output = /** @type {Output} */ (this.#call(input, flush));
    }
    this.#journalBytes += output.consumed + ENTRY_BYTES;
    if (Math.max(this.#journalBytes, input.buffer.byteLength) > MAX_JOURNAL_BYTES) this.dropJournal();
    this.#journal?.push({ input, flush });
    return output;
  }

  #open() {
    this.#id = ++lastId;
    compute().zlibOpen(this.#id, this.#options);
  }

  /** @type {(input: Uint8Array, flush: number) => Output | undefined} */
  #call(input, flush) {
    const output = compute().zlibWrite(this.#id, ++lastId, input, flush);
    if (output) this.#id = lastId;
    return output;
  }

  #rebuild() {
    if (!this.#journal) throw new Error(LOST);
    this.#open();
    for (const { input, flush } of this.#journal) this.#call(input, flush);
  }
}
