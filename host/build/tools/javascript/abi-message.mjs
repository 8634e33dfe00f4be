// The entry into `handle` that decodes only the message's type. Another member is decoded when the handler uses it.
//
// A `handle` function asks for this with the property `takesLazyRecord`, as the SDK's does. Its argument is then a
// LazyRecord. Before its first `await`, it must call `toMessage` or `decode`, which take over the message's memory. The
// exception is a workflow's later task, whose message has only a type.

import { allocate, bytes, free, imports, readText, takeBytes, takeText, viewBytes, words } from "./abi.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const { envelope } = imports;
const { get: getProperty } = Reflect;
const { create } = Object;
const NativeProxy = Proxy;

// The layout of the contract's `message`.
const RECORD_BYTES = 128;
const EVENT_ID = 12;
const EVENT_TYPE = 20;
const SESSION_ID = 28;
const PROPERTIES = 96;
const PROPERTY_BYTES = 24;
const BODY = 104;
/** @type {Record<string | symbol, number | undefined>} Each has a flag, and four bytes later its text. */
const OPTIONAL_TEXTS = Object.assign(create(null), {
  messageId: 0,
  sessionId: SESSION_ID,
  correlationId: 40,
  contentType: 52,
  subject: 64,
  replyTo: 76,
});
const TEXT_PROPERTY = 5;

/** @param {number} address */
const readOption = (address) => (bytes[address] === 0 ? undefined : readText(address + 4));

/** The key under which a message has its LazyRecord, until all members have been decoded. */
const RECORD = Symbol.for("sprag.record");

/** @type {LazyRecord | undefined} The one whose message may still refer to the host's memory. */
let undecoded;

/**
 * It is also the handler of the message's proxy. A message's members are its own properties, which `{ ...message }`
 * copies, and defining accessors for them would cost as much as decoding them.
 */
class LazyRecord {
  /** @param {number} address */
  constructor(address) {
    this.address = address;
    this.eventType = takeText(address + EVENT_TYPE);
    words[(address + EVENT_TYPE + 4) >> 2] = 0;
  }

  /** Returns the record of the generated bindings. */
  decode() {
    const record = host.decodeMessage(this.address);
    record.eventType = this.eventType;
    return record;
  }

  /**
   * @param {object} prototype
   * @param {(message: object, record: object, payload?: Uint8Array) => void} setMembers
   */
  toMessage(prototype, setMembers) {
    // This frees the previous message's memory. A reused instance can still refer to that message.
    undecoded?.fill();
    // The engine frees the record itself when `handle` returns.
    const address = allocate(RECORD_BYTES);
    bytes.copyWithin(address, this.address, this.address + RECORD_BYTES);
    this.address = address;
    this.payloadResult = envelope.payload();
    this.setMembers = setMembers;
    this.target = create(prototype);
    undecoded = this;
    if (!host.clonesMessages) return new NativeProxy(this.target, this);
    this.fill();
    return this.target;
  }

  /** Decodes all members into the proxy's target. */
  fill() {
    if (undecoded !== this) return;
    undecoded = undefined;
    const result = /** @type {number} */ (this.payloadResult);
    this.decoded = this.decode();
    this.setMembers?.(this.target, this.decoded, bytes[result] === 0 ? undefined : takeBytes(result + 4));
    free(result);
    free(this.address);
  }

  /** @returns {string | undefined} After `toMessage`. The handler's changes of its message do not affect it. */
  get sessionId() {
    return undecoded === this ? readOption(this.address + SESSION_ID) : this.decoded.sessionId;
  }

  /** The payload without a copy, so it must not reach the handler's code. */
  viewPayload() {
    const result = /** @type {number} */ (this.payloadResult);
    return viewBytes(bytes[result] === 0 ? this.address + BODY : result + 4);
  }

  /** @type {(name: string) => string | undefined | null} Null if the property has another type than text. */
  findTextProperty(name) {
    const list = (this.address + PROPERTIES) >> 2;
    const end = words[list] + words[list + 1] * PROPERTY_BYTES;
    for (let property = words[list]; property < end; property += PROPERTY_BYTES) {
      // A name has at least as many bytes as UTF-16 code units.
      if (words[(property >> 2) + 1] < name.length || readText(property) !== name) continue;
      return bytes[property + 8] === TEXT_PROPERTY ? readText(property + 16) : null;
    }
    return undefined;
  }

  /** @type {(target: object, key: string | symbol, receiver: object) => unknown} */
  get(target, key, receiver) {
    if (undecoded === this) {
      if (key === RECORD) return this;
      if (key in target) return getProperty(target, key, receiver);
      const offset = OPTIONAL_TEXTS[key];
      if (offset !== undefined) return readOption(this.address + offset);
      if (key === "eventType") return this.eventType;
      if (key === "eventId") return readText(this.address + EVENT_ID);
      this.fill();
    }
    return getProperty(target, key, receiver);
  }
}

for (const trap of /** @type {const} */ ([
  "defineProperty",
  "deleteProperty",
  "getOwnPropertyDescriptor",
  "has",
  "ownKeys",
  "preventExtensions",
  "set",
])) {
  /** @type {Function} */
  const perform = Reflect[trap];
  /** @type {(this: LazyRecord, ...values: unknown[]) => unknown} */
  const value = function (...values) {
    this.fill();
    return perform(...values);
  };
  Object.defineProperty(LazyRecord.prototype, trap, { value });
}

host.readLazyRecord = (/** @type {number} */ address) => new LazyRecord(address);
host.afterWarmUp = () => undecoded?.fill();
