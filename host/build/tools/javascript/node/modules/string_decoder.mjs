// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { StringDecoder as Base } from "string_decoder/lib/string_decoder.js";

import { toBytes } from "../bytes.mjs";

/**
 * Adds base64url and views other than Buffer. It is no class, because older packages call it without `new`.
 * @this {any}
 * @param {string} [encoding]
 */
function StringDecoder(encoding) {
  // Throws for an unknown encoding.
  Buffer.from("", /** @type {BufferEncoding} */ (encoding));
  const isUrlSafe = encoding?.toLowerCase() === "base64url";
  Base.call(this, isUrlSafe ? "base64" : encoding);
  const { write, end } = this;
  /** @type {(text: string) => string} */
  const convert = (text) => (isUrlSafe ? Buffer.from(text, "base64").toString("base64url") : text);
  if (isUrlSafe) this.encoding = "base64url";
  this.write = (/** @type {unknown} */ chunk) =>
    typeof chunk === "string" ? chunk : convert(write.call(this, Buffer.from(toBytes("buf", chunk))));
  this.end = (/** @type {unknown} */ chunk) => {
    const text = (chunk === undefined ? "" : this.write(chunk)) + convert(end.call(this));
    this.lastNeed = 0;
    return text;
  };
}
Object.setPrototypeOf(StringDecoder.prototype, Base.prototype);

export default { StringDecoder };
