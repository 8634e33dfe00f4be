// The cases of handler.js for hashes and streams that outlive a snapshot, and for the limits of a run.

import { createHash, pbkdf2Sync, scryptSync } from "node:crypto";
import { once } from "node:events";
import { buffer, text } from "node:stream/consumers";
import { createGunzip, createGzip, gunzipSync, gzipSync } from "node:zlib";

const MILLION = Buffer.alloc(1_000_000, "a");
const hash = createHash("sha256").update(MILLION.subarray(1));
const greeting = gunzipSync(gzipSync("hello"));
const gzip = createGzip();
gzip.write(greeting);
const derivedLater = Promise.resolve().then(() => pbkdf2Sync("password", "salt", 2, 20, "sha1"));

/** Writes to one stream before and after so many others that the host drops it. */
function crowdOut(length) {
  const first = createGzip({ level: 0 });
  first.write(Buffer.alloc(length));
  first.read();
  for (let count = 0; count < 200; count++) createGzip().write("a");
  return text(first.end("a"));
}

/** Like `crowdOut`, for a stream whose input is short but takes many calls. */
async function expand() {
  const compressor = createGzip({ level: 1 });
  for (let count = 0; count < 40; count++) compressor.write(MILLION);
  const packed = await buffer(compressor.end());
  const gunzip = createGunzip();
  let length = 0;
  gunzip.on("data", (chunk) => (length += chunk.length));
  await new Promise((resolve) => gunzip.write(packed.subarray(0, -100), resolve));
  for (let count = 0; count < 200; count++) createGzip().write("a");
  await once(gunzip.end(packed.subarray(-100)), "end");
  return length;
}

export const computeCases = {
  TopLevelHash: () => hash.update("a").digest("hex"),
  TopLevelStream: () => text(gzip.end(" again").pipe(createGunzip())),
  TopLevelPromise: async () => (await derivedLater).toString("hex"),
  ManyStreams: () => crowdOut(1).then(() => "complete"),
  LongStream: () => crowdOut(9 << 20),
  ExpandingStream: expand,
  EndlessPbkdf2: () => pbkdf2Sync("", "", 2 ** 31 - 1, 32, "sha256"),
  LargeScrypt: () => scryptSync("", "", 32, { N: 2 ** 20, maxmem: 2 ** 31 }),
  Bomb: () => gunzipSync(Buffer.concat(Array(200).fill(gzipSync(MILLION)))).length,
};
