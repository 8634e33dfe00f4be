// Interprets headers (RFC 9110). The host passes a value as a byte string, in which each character stands for one byte.

// Longer delays are read as this one (RFC 9111, section 1.2.2).
const MAX_DELAY = 2 ** 31 * 1000;
/** The shape of the three formats of section 5.6.7. `Date.parse` would also accept other text, such as `+5`. */
const HTTP_DATE = /^\w+,? .+ \d\d:\d\d:\d\d (GMT|\d{4})$/;
const PARAMETER = /;\s*([^\s;=]+)=("(?:[^"\\]|\\.)*"|[^\s;]*)/g;
const NOT_ASCII = /[\x80-\uffff]/;

/** @type {(text: string) => Uint8Array} */
const toBytes = (text) => Uint8Array.from(text, (character) => character.charCodeAt(0));

/** @type {(bytes: Uint8Array) => string} */
const toByteString = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

/**
 * The byte string of a text in UTF-8.
 * @type {(text: string) => string}
 */
export const encodeValue = (text) => (NOT_ASCII.test(text) ? toByteString(new TextEncoder().encode(text)) : text);

/**
 * Splits the host's header lines into names and bytes.
 * @type {(lines: string) => [string, Uint8Array][]}
 */
export function parseLines(lines) {
  return lines
    .split("\r\n")
    .slice(0, -1)
    .map((line) => [line.slice(0, line.indexOf(":")), toBytes(line.slice(line.indexOf(":") + 2))]);
}

/**
 * The decoded values of one header in the host's lines. The name is in lower case.
 * @type {(lines: string, name: string) => string[]}
 */
export function findValues(lines, name) {
  const text = `\n${lines}`;
  const prefix = `\n${name}: `;
  const values = [];
  for (let start = text.indexOf(prefix); start >= 0; start = text.indexOf(prefix, start + 1)) {
    const value = text.slice(start + prefix.length, text.indexOf("\r", start));
    values.push(NOT_ASCII.test(value) ? decodeValue(toBytes(value)) : value);
  }
  return values;
}

/**
 * A value is UTF-8 if it can be, and otherwise ISO-8859-1.
 * @param {Uint8Array} bytes
 */
export function decodeValue(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return toByteString(bytes);
  }
}

/**
 * The delay of a `Retry-After` value in milliseconds. A date counts from the response's `Date`, so a wrong clock does
 * not matter.
 * @type {(value: string | undefined, date: string | undefined) => number | undefined}
 */
export function retryDelay(value = "", date = "") {
  if (/^\d+$/.test(value)) return Math.min(Number(value) * 1000, MAX_DELAY);
  const time = parseDate(value);
  if (time === undefined) return undefined;
  return Math.min(Math.max(time - (parseDate(date) ?? Date.now()), 0), MAX_DELAY);
}

/** @param {string} text */
function parseDate(text) {
  if (!HTTP_DATE.test(text)) return undefined;
  // The asctime format names no zone, and would be read as local time.
  const time = Date.parse(text.endsWith("GMT") ? text : `${text} GMT`);
  return Number.isNaN(time) ? undefined : time;
}

/**
 * The `charset` parameter of a media type, in lower case.
 * @param {string} [contentType]
 */
export function charsetOf(contentType = "") {
  // Matching parameters is slow, and nearly every response has one of these forms.
  const start = contentType.indexOf(";");
  if (start < 0) return undefined;
  if (
    contentType
      .slice(start + 1)
      .trimStart()
      .toLowerCase() === "charset=utf-8"
  )
    return "utf-8";
  const found = [...contentType.matchAll(PARAMETER)].find(([, name]) => name.toLowerCase() === "charset");
  return found?.[2].replace(/["\\]/g, "").toLowerCase();
}

/** @type {(bytes: Uint8Array, charset?: string) => string} */
export function decodeText(bytes, charset = "utf-8") {
  // The charset utf-16 takes its byte order from the mark (RFC 2781), which `TextDecoder` does not consider.
  const isBigEndian = charset === "utf-16" && bytes[0] === 0xfe && bytes[1] === 0xff;
  return new TextDecoder(isBigEndian ? "utf-16be" : charset).decode(bytes);
}
