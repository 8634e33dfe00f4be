// Checks the host's frames, and writes results within its limits.

import { refusedResult } from "../results.js";

/** @import { JobResult } from "../results.js" */
/** @typedef {{ lease_ms: number, max_result_bytes: number, max_messages: number }} Welcome */

export const PROTOCOL = 1;

/** @param {any} value */
const isCount = (value) => Number.isSafeInteger(value) && value >= 0;

/** Returns why the worker cannot use a frame, if it cannot. @type {(frame: any) => string | undefined} */
export function findFrameProblem(frame) {
  let isValid = true;
  if (frame.frame === "welcome") {
    if (frame.protocol !== PROTOCOL) {
      return `the host speaks protocol ${frame.protocol}, and this library ${PROTOCOL}; install matching versions`;
    }
    isValid = [frame.lease_ms, frame.max_result_bytes, frame.max_messages].every(isCount);
  } else if (frame.frame === "run") {
    isValid = typeof frame.run === "string" && Array.isArray(frame.types) && isCount(frame.time_ms) && "event" in frame;
  }
  return isValid ? undefined : `the host sent an invalid ${frame.frame} frame`;
}

/** @type {(run: string, result: JobResult) => string} */
function writeFrame(run, { json, isRepeat, cause }) {
  const head = JSON.stringify({ frame: "result", run, repeat: isRepeat || undefined, cause });
  return `${head.slice(0, -1)},"result":${json}}`;
}

/**
 * The host would close the connection on an oversized result, and the worker would send it again on the next one.
 * @type {(run: string, result: JobResult, limits: Welcome) => string}
 */
export function writeResultFrame(run, result, { max_result_bytes: maxBytes, max_messages: maxMessages }) {
  const frame = writeFrame(run, result);
  const bytes = Buffer.byteLength(frame);
  let excess;
  if (result.messageCount > maxMessages) {
    excess = `${result.messageCount} messages, and the limit is ${maxMessages}; send fewer, or raise limits.outgoing`;
  } else if (bytes > maxBytes) {
    excess = `${bytes} bytes, and the limit is ${maxBytes}; send less, or raise limits.outgoing_bytes`;
  } else {
    return frame;
  }
  const refused = refusedResult("output-limit", `the job's result has ${excess}`);
  return writeFrame(run, { ...refused, isRepeat: result.isRepeat });
}
