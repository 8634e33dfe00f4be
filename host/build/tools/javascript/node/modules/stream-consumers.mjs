/** @typedef {AsyncIterable<string | Uint8Array>} Source */

/** @type {(stream: Source) => Promise<Buffer<ArrayBuffer>>} */
async function buffer(stream) {
  const chunks = [];
  for await (const chunk of stream) chunks.push(Buffer.from(chunk));
  return Buffer.concat(chunks);
}

/** @type {(stream: Source) => Promise<string>} */
const text = async (stream) => new TextDecoder().decode(await buffer(stream));

export default {
  buffer,
  text,
  json: async (/** @type {Source} */ stream) => JSON.parse(await text(stream)),
  blob: async (/** @type {Source} */ stream) => new Blob([await buffer(stream)]),
  arrayBuffer: async (/** @type {Source} */ stream) => new Uint8Array(await buffer(stream)).buffer,
};
