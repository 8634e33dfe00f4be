// Node's own streams, from the `readable-stream` package. It omits the adapters for web streams.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import Stream from "readable-stream/lib/stream.js";

import { unsupported } from "../unsupported.mjs";

Stream.Readable.fromWeb = (/** @type {ReadableStream} */ source, /** @type {object} */ options) =>
  Stream.Readable.from(source, { objectMode: false, ...options });
Stream.Readable.toWeb = (/** @type {unknown} */ source) => Reflect.get(ReadableStream, "from")(source);
for (const name of ["Writable", "Duplex"]) {
  for (const adapter of ["fromWeb", "toWeb"]) Stream[name][adapter] = unsupported(`node:stream.${name}.${adapter}`);
}

export default Stream;
