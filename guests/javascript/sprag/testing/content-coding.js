// Decompresses a stub's response as the host does for a request that opts in.

import { brotliDecompressSync, gunzipSync, inflateRawSync, inflateSync } from "node:zlib";

/** @type {(body: Uint8Array) => boolean} */
const hasZlibHeader = ([method, flags]) => (method & 15) === 8 && (method * 256 + flags) % 31 === 0;

/** @type {(body: Uint8Array, options: { maxOutputLength: number }) => Uint8Array} */
const inflate = (body, options) => (hasZlibHeader(body) ? inflateSync : inflateRawSync)(body, options);

const DECODERS = new Map(
  Object.entries({ gzip: gunzipSync, "x-gzip": gunzipSync, deflate: inflate, br: brotliDecompressSync }),
);

/**
 * Returns the decoded body, or the cause of the failure. Removes the headers that describe the encoded body.
 * @param {string} method
 * @param {{ status: number, headers: Headers, body?: Uint8Array }} response
 * @param {number} limit
 * @returns {Uint8Array | string | undefined}
 */
export function decompress(method, { status, headers, body }, limit) {
  const names = (headers.get("content-encoding") ?? "").toLowerCase().split(/\s*,\s*/);
  const codings = names.filter((name) => DECODERS.has(name) || ["zstd", "compress", "x-compress"].includes(name));
  if (codings.length === 0 || method === "HEAD" || status === 204 || status === 304) return body;
  headers.delete("content-encoding");
  headers.delete("content-length");
  for (const name of codings.reverse()) {
    if (!body?.length) break;
    const decode = DECODERS.get(name);
    if (!decode) return `its response has the unsupported content coding "${name}"; gzip, deflate and br are supported`;
    try {
      body = decode(body, { maxOutputLength: limit });
    } catch (error) {
      if (error instanceof RangeError) return "its response exceeds limits.http_bytes after decompression";
      return `its response is not valid ${name}: ${error}`;
    }
  }
  return body;
}
