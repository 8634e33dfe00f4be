// Interprets headers (RFC 9110). The host passes a value as a byte string, in which each character stands for one byte.

const MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
// Longer delays are read as this one (RFC 9111, section 1.2.2).
const MAX_DELAY = 2 ** 31 * 1000;
const DATE = /^\w+, (?<day>\d\d?)[ -](?<month>\w{3})[ -](?<year>\d{4}|\d\d) (?<time>\d\d:\d\d:\d\d) GMT$/;
const ASCTIME = /^\w+ (?<month>\w{3}) +(?<day>\d\d?) (?<time>\d\d:\d\d:\d\d) (?<year>\d{4})$/;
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
  return strictUtf8(bytes) ?? toByteString(bytes);
}

/** @param {Uint8Array} bytes */
function strictUtf8(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return undefined;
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

/**
 * Reads the three formats of section 5.6.7. `Date.parse` would take the last one for local time.
 * @param {string} text
 */
function parseDate(text) {
  const { day, month, year, time } = (DATE.exec(text) ?? ASCTIME.exec(text))?.groups ?? {};
  if (!MONTHS.includes(month)) return undefined;
  const [hour, minute, second] = time.split(":").map(Number);
  if (Number(day) > 31 || hour > 23 || minute > 59 || second > 60) return undefined;
  // Two digits mean the latest such year that is at most 50 years ahead.
  const latest = new Date().getUTCFullYear() + 50;
  const fullYear = year.length === 2 ? latest - ((latest - Number(year)) % 100) : Number(year);
  return Date.UTC(fullYear, MONTHS.indexOf(month), Number(day), hour, minute, second);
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
  // Servers often put their default charset on UTF-8, and other text is hardly ever valid UTF-8.
  const text = /^(utf-16|utf-32|iso-2022)/.test(charset) ? undefined : strictUtf8(bytes);
  const isBigEndian = charset === "utf-16" && bytes[0] === 0xfe && bytes[1] === 0xff;
  return text ?? new TextDecoder(isBigEndian ? "utf-16be" : charset).decode(bytes);
}
