// JSON without rounding. JSON.parse turns every number into a double, which changes long ids and exact amounts.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
// Indenting without a limit would make the output quadratic in the nesting depth.
const MAX_INDENT = 40;

/**
 * Changes only the whitespace between tokens. Text that is not JSON is returned as it is.
 * @param {string} text
 * @returns {string}
 */
export function indentJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  /** @param {number} change */
  const newline = (change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  };
  return Array.from(text.matchAll(TOKEN), ([token]) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token;
  }).join("");
}

/**
 * Parses an API response for display. Integers that a double cannot hold become strings.
 * @param {string} text
 * @returns {any}
 */
export function parseJson(text) {
  /** @param {string} token */
  const isUnsafe = (token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  return JSON.parse(text.replace(TOKEN, (token) => (isUnsafe(token) ? `"${token}"` : token)));
}

/**
 * Returns the text of a JSON file in UTF-8, or in UTF-16 with a byte order mark. Throws if it is not JSON.
 * @param {Blob} file
 * @returns {Promise<string>}
 */
export async function readJsonFile(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.subarray(0, 2).join()] ?? "utf-8";
  const text = new TextDecoder(encoding, { fatal: true }).decode(bytes);
  JSON.parse(text);
  return text;
}
