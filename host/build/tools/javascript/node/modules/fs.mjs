// There are no files. Loggers write to the descriptors of standard output and error, which lead to the host's log.

import { toBytes, withCallback } from "../bytes.mjs";
import { refuseCall } from "../unsupported.mjs";

/** @type {(fd: number, data: unknown, offset?: any, length?: any) => number} */
function writeSync(fd, data, offset, length) {
  if (fd !== 1 && fd !== 2) throw refuseCall("node:fs.write", []);
  let bytes = toBytes("buffer", data);
  if (typeof data !== "string") bytes = bytes.subarray(offset).subarray(0, length);
  (fd === 1 ? process.stdout : process.stderr).write(bytes);
  return bytes.length;
}

export default { existsSync: () => false, writeSync, write: withCallback(writeSync) };
