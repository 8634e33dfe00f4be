// Reads JSON as producers write it: UTF-8 or UTF-16, with or without a byte order mark.

/** @type {(bytes: Uint8Array) => any} */
export function parseJson(bytes) {
  // JSON starts with an ASCII character, so a zero among the first two bytes gives UTF-16 away.
  let encoding = "utf-8";
  if (bytes[1] === 0 || (bytes[0] === 0xff && bytes[1] === 0xfe)) encoding = "utf-16le";
  else if (bytes[0] === 0 || (bytes[0] === 0xfe && bytes[1] === 0xff)) encoding = "utf-16be";
  return JSON.parse(new TextDecoder(encoding, { fatal: true }).decode(bytes));
}
