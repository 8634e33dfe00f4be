// `WebAssembly.Memory`, `Table` and `Global`. The members that the standard lacks are for translated code.

import { trap } from "./errors.mjs";
import { fromRaw, toRaw } from "./values.mjs";

const PAGE_BYTES = 65536;
/** Translated code treats addresses as signed. */
const MAX_PAGES = 32767;
/** The limit of the JavaScript API's specification. */
const MAX_ELEMENTS = 10_000_000;
/** @type {Record<string, unknown>} */
const DEFAULTS = { i32: 0, i64: 0n, f32: 0, f64: 0, anyfunc: null };

/** @type {(items: ArrayLike<unknown>, start: number, count: number) => void} */
function checkRange(items, start, count) {
  if ((start | count) < 0 || start + count > items.length) trap("memory or table access out of bounds");
}

export class Memory {
  #bytes;
  /** @type {((buffer: ArrayBuffer) => void)[]} */
  #observers = [];

  /** @param {{ initial: number, maximum?: number, shared?: boolean }} type */
  constructor({ initial, maximum, shared }) {
    if (shared) throw new TypeError("a shared WebAssembly.Memory is not available in handlers, which have one thread");
    this.#bytes = new Uint8Array(initial * PAGE_BYTES);
    this.maximum = maximum;
  }

  get buffer() {
    return this.#bytes.buffer;
  }

  get pages() {
    return this.#bytes.length / PAGE_BYTES;
  }

  /** @param {number} count */
  grow(count) {
    const previous = this.tryGrow(count >>> 0);
    if (previous < 0) throw new RangeError("the memory's maximum size is exceeded");
    return previous;
  }

  /** @param {number} count */
  tryGrow(count) {
    const previous = this.pages;
    if (previous + count > Math.min(this.maximum ?? MAX_PAGES, MAX_PAGES)) return -1;
    // This detaches the old buffer, which is how a module's JavaScript notices that its views are stale.
    this.#bytes = new Uint8Array(this.buffer.transfer((previous + count) * PAGE_BYTES));
    for (const observer of this.#observers) observer(this.buffer);
    return previous;
  }

  /** @param {(buffer: ArrayBuffer) => void} observer Gets the current buffer and each later one. */
  observe(observer) {
    this.#observers.push(observer);
    observer(this.buffer);
  }

  /** @type {(target: number, source: number, count: number) => void} */
  copy(target, source, count) {
    checkRange(this.#bytes, target >>> 0 > source >>> 0 ? target : source, count);
    this.#bytes.copyWithin(target, source, source + count);
  }

  /** @type {(bytes: Uint8Array, target: number, source: number, count: number) => void} */
  copyFrom(bytes, target, source, count) {
    checkRange(bytes, source, count);
    checkRange(this.#bytes, target, count);
    this.#bytes.set(bytes.subarray(source, source + count), target);
  }

  /** @type {(target: number, value: number, count: number) => void} */
  fill(target, value, count) {
    checkRange(this.#bytes, target, count);
    this.#bytes.fill(value, target, target + count);
  }
}

export class Table {
  /** @param {{ element: string, initial: number, maximum?: number }} type */
  constructor({ element, initial, maximum }, value = DEFAULTS[element]) {
    this.element = element;
    this.maximum = maximum;
    this.items = Array(initial).fill(toRaw(element, value));
  }

  get length() {
    return this.items.length;
  }

  /** @param {number} index */
  get(index) {
    return fromRaw(this.element, this.items[this.#checkIndex(index)]);
  }

  /** @param {number} index */
  set(index, value = DEFAULTS[this.element]) {
    this.items[this.#checkIndex(index)] = toRaw(this.element, value);
  }

  /** @param {number} count */
  grow(count, value = DEFAULTS[this.element]) {
    const previous = this.tryGrow(toRaw(this.element, value), count >>> 0);
    if (previous < 0) throw new RangeError("the table's maximum size is exceeded");
    return previous;
  }

  /** @type {(value: unknown, count: number) => number} */
  tryGrow(value, count) {
    const previous = this.length;
    if (previous + count > Math.min(this.maximum ?? MAX_ELEMENTS, MAX_ELEMENTS)) return -1;
    this.items.length += count;
    this.items.fill(value, previous);
    return previous;
  }

  /** @param {number} index */
  read(index) {
    checkRange(this.items, index, 1);
    return this.items[index];
  }

  /** @type {(target: number, value: unknown, count: number) => void} */
  fill(target, value, count) {
    checkRange(this.items, target, count);
    this.items.fill(value, target, target + count);
  }

  /** @type {(items: unknown[], target: number, source: number, count: number) => void} */
  copyFrom(items, target, source, count) {
    checkRange(items, source, count);
    checkRange(this.items, target, count);
    items.slice(source, source + count).forEach((item, index) => (this.items[target + index] = item));
  }

  /** @param {number} index */
  #checkIndex(index) {
    if (index >>> 0 >= this.length) throw new RangeError(`the table has no index ${index}`);
    return index >>> 0;
  }
}

export class Global {
  /** @param {{ value: string, mutable?: boolean }} type */
  constructor(type, value = DEFAULTS[type.value]) {
    this.valueType = type.value;
    this.mutable = Boolean(type.mutable);
    this.raw = toRaw(type.value, value);
  }

  get value() {
    return fromRaw(this.valueType, this.raw);
  }

  set value(value) {
    if (!this.mutable) throw new TypeError("the global is immutable");
    this.raw = toRaw(this.valueType, value);
  }

  valueOf() {
    return this.value;
  }
}
