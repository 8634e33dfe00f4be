// Hand-written bindings for the calls that most messages make. The SDK's direct.js documents them.

import { TextSlot, allocate, bytes, finishCall, freeList, hooks, imports, takeText, viewBytes, words } from "./abi.mjs";

const { context, outgoing, state } = imports;
const memory = bytes.buffer;

const STATE_ERRORS = ["invalid", "unavailable"];
const PUBLISH_ERRORS = ["not-allowed", "invalid", "too-much"];
/** A host call can pass only so much. */
const MAX_SCANNED_BYTES = 1 << 20;

const nameSlot = new TextSlot(256);
const typeSlot = new TextSlot(128);
const valueSlot = new TextSlot(8192);
const messageIdSlot = new TextSlot(128);
const sessionSlot = new TextSlot(128);
const correlationSlot = new TextSlot(128);
const contentTypeSlot = new TextSlot(128);
/** An `outgoing-message` has too many members to pass them as parameters. Its list of properties stays empty. */
const record = allocate(80);
bytes.fill(0, record, record + 80);

/** @type {(result: number, tags: string[]) => never} Throws as the generated bindings do. */
function throwError(result, tags) {
  const tag = tags[bytes[result + 4]];
  const payload = tag === "unavailable" ? { tag } : { tag, val: takeText(result + 8) };
  finishCall(result);
  throw Object.assign(new Error(tag), { payload });
}

/** @type {(result: number) => string} */
function takeMessageId(result) {
  if (bytes[result] !== 0) throwError(result, PUBLISH_ERRORS);
  const id = takeText(result + 4);
  finishCall(result);
  return id;
}

/** @type {(offset: number, slot: TextSlot, value: string | Uint8Array) => void} */
function setList(offset, slot, value) {
  const index = (record + offset) >> 2;
  words[index + 1] = typeof value === "string" ? slot.write(value) : slot.writeBytes(value);
  words[index] = slot.address;
}

/** @type {(offset: number, slot: TextSlot, text: string | undefined) => void} */
function setOption(offset, slot, text) {
  bytes[record + offset] = text === undefined ? 0 : 1;
  if (text !== undefined) setList(offset + 4, slot, text);
}

export const direct = {
  /** @param {Uint8Array} text */
  isPlainJson: (text) =>
    text.buffer === memory &&
    text.length <= MAX_SCANNED_BYTES &&
    context.isPlainJson(text.byteOffset, text.length) !== 0,

  /** @type {(key: string, convert: (value: Uint8Array) => unknown) => unknown} */
  getState(key, convert) {
    hooks.beforeImport?.();
    const keyLength = nameSlot.write(key);
    const result = state.get(nameSlot.address, keyLength);
    if (bytes[result] !== 0) throwError(result, STATE_ERRORS);
    if (bytes[result + 4] === 0) return void finishCall(result);
    try {
      return convert(viewBytes(result + 8));
    } finally {
      freeList(result + 8);
      finishCall(result);
    }
  },

  /** @type {(key: string, value: string | Uint8Array) => void} */
  setState(key, value) {
    hooks.beforeImport?.();
    const keyLength = nameSlot.write(key);
    const length = typeof value === "string" ? valueSlot.write(value) : valueSlot.writeBytes(value);
    const result = state.set(nameSlot.address, keyLength, valueSlot.address, length);
    if (bytes[result] !== 0) throwError(result, STATE_ERRORS);
    finishCall(result);
  },

  /** @param {Record<string, any>} message */
  publish(message) {
    hooks.beforeImport?.();
    setList(0, nameSlot, message.entity);
    setList(8, typeSlot, message.eventType);
    setOption(16, messageIdSlot, message.messageId);
    setOption(28, sessionSlot, message.sessionId);
    setOption(40, correlationSlot, message.correlationId);
    setOption(52, contentTypeSlot, message.contentType);
    setList(72, valueSlot, message.body);
    return takeMessageId(outgoing.publish(record));
  },

  /** @param {Record<string, any>} content */
  reply({ eventType, correlationId, contentType, body }) {
    hooks.beforeImport?.();
    const typeLength = typeSlot.write(eventType);
    const correlationLength = correlationId === undefined ? 0 : correlationSlot.write(correlationId);
    const contentTypeLength = contentType === undefined ? 0 : contentTypeSlot.write(contentType);
    const length = typeof body === "string" ? valueSlot.write(body) : valueSlot.writeBytes(body);
    // prettier-ignore
    const result = outgoing.reply(
      typeSlot.address, typeLength,
      correlationId === undefined ? 0 : 1, correlationSlot.address, correlationLength,
      contentType === undefined ? 0 : 1, contentTypeSlot.address, contentTypeLength,
      0, 0,
      valueSlot.address, length,
    );
    return takeMessageId(result);
  },
};
