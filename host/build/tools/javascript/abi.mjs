// Support for hand-written bindings. The generated bindings convert whole records, which costs an interpreter more than
// the host call itself. A frequent call therefore passes the core values of the canonical ABI directly:
//
//   const { state } = imports;
//   const keySlot = new TextSlot(256);            // At the top level: a slot is never freed.
//
//   function hasKey(key) {
//     const length = keySlot.write(key);          // Sets `keySlot.address`, so it comes first.
//     hooks.beforeImport?.();                     // Before every call: starts a postponed request.
//     const result = state.get(keySlot.address, length);
//     ...                                         // Read `bytes[result + 4]`, `takeText(result + 8)` and so on.
//     finishCall(result);                         // Frees the result's own record, and any long texts.
//   }
//
// - Look a function up on its interface for each call. The build replaces it at the top level, during the warm-up
//   (whose fake results are in warm-up.mjs), and while dropped timers are tried.
// - Pass 32-bit integers, and BigInts for 64 bits. The engine converts nothing: any other value becomes garbage.
// - A result of several values is returned by its address. The caller owns it, and each string or list in it whose
//   length is not zero. They stay valid until they are freed, also after `handle` has returned, so a member can be
//   decoded when it is first used.
// - An engine's bindings.js in the toolbox shows each function's parameters and offsets.
//
// abi-message.mjs has the matching entry into `handle`.

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const Bytes = Uint8Array;
const encoder = new TextEncoder();
const decoder = new TextDecoder();

/**
 * The core functions of the world's interfaces, such as `imports.state.setWithTtl`. `compute` is not among them.
 * @type {Record<string, Record<string, (...values: (number | bigint)[]) => number>>}
 */
export const imports = host.rawImports;

/** @type {ArrayBuffer} */
const memory = host.engine.memory;
/** These two cover every address, so they stay valid when the memory grows. Index `words` with `address >> 2`. */
export const bytes = new Uint8Array(memory);
export const words = new Int32Array(memory);

/** @type {(size: number) => number} The size must not be zero. The block is not cleared, and must be freed. */
export const allocate = host.allocate;
/** @type {(address: number) => void} */
export const free = host.free;

/** @type {{ beforeImport: (() => void) | undefined }} It runs before each host call, and before `handle` returns. */
export const hooks = host.hooks;

/** @type {number[]} The arguments of the current call that did not fit into their slots. */
const longArguments = [];

/** A fixed buffer for one string or byte list among a call's arguments. */
export class TextSlot {
  /** @param {number} capacity In bytes. A longer value takes a slower path. */
  constructor(capacity) {
    this.home = allocate(capacity);
    this.view = new Bytes(memory, this.home, capacity);
    /** Of the value that was written last. */
    this.address = this.home;
  }

  /** @type {(text: string) => number} Returns the length in bytes. An unpaired surrogate becomes U+FFFD. */
  write(text) {
    const progress = encoder.encodeInto(text, this.view);
    if (progress.read !== text.length) return this.writeBytes(encoder.encode(text));
    this.address = this.home;
    return progress.written;
  }

  /** @type {(value: Uint8Array) => number} */
  writeBytes(value) {
    const { length } = value;
    this.address = this.home;
    if (length > this.view.length) longArguments.push((this.address = allocate(length)));
    bytes.set(value, this.address);
    return length;
  }
}

/** @param {number} result The address that the import has returned, or 0 if it returns none. */
export function finishCall(result) {
  free(result);
  while (longArguments.length > 0) free(/** @type {number} */ (longArguments.pop()));
}

/**
 * Makes a call from `hooks.beforeImport`, when another call may have written its arguments already.
 * @param {() => void} callback
 */
export function interruptCall(callback) {
  const interrupted = longArguments.splice(0);
  callback();
  longArguments.push(...interrupted);
}

// The following functions take the address of a string or byte list: a pointer, followed by a length.

/** @type {(address: number) => Uint8Array} Without a copy, so it must not reach the handler's code. */
export const viewBytes = (address) => new Bytes(memory, words[address >> 2], words[(address >> 2) + 1]);

/** @type {(address: number) => string} */
export const readText = (address) => decoder.decode(new Bytes(memory, words[address >> 2], words[(address >> 2) + 1]));

/** @param {number} address */
export function freeList(address) {
  if (words[(address >> 2) + 1] !== 0) free(words[address >> 2]);
}

/** @type {(address: number) => string} Decodes and frees it. */
export function takeText(address) {
  const length = words[(address >> 2) + 1];
  if (length === 0) return "";
  const pointer = words[address >> 2];
  const text = decoder.decode(new Bytes(memory, pointer, length));
  free(pointer);
  return text;
}

/** @type {(address: number) => Uint8Array<ArrayBuffer>} Copies and frees it. */
export function takeBytes(address) {
  const pointer = words[address >> 2];
  const copy = bytes.slice(pointer, pointer + words[(address >> 2) + 1]);
  if (copy.length !== 0) free(pointer);
  return copy;
}
