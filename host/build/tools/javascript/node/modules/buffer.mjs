import { Buffer, SlowBuffer } from "../globals/buffer.mjs";

const kMaxLength = 2 ** 31 - 1;
const kStringMaxLength = 2 ** 30 - 2;

/** @type {(input: any) => Uint8Array} */
const view = (input) => Buffer.from(input.buffer ?? input, input.byteOffset, input.byteLength);

export default {
  ...{ Buffer, SlowBuffer, Blob, File, atob, btoa, kMaxLength, kStringMaxLength },
  constants: { MAX_LENGTH: kMaxLength, MAX_STRING_LENGTH: kStringMaxLength },
  isAscii: (/** @type {unknown} */ input) => view(input).every((byte) => byte < 128),
  isUtf8: (/** @type {unknown} */ input) => Buffer.from(view(input).toString()).equals(view(input)),
};
