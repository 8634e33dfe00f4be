// Checks the host's frames, and writes results within its limits.

import { findResultProblem, writeResultFrame } from "../limits.js";
import { refusedResult } from "../results.js";

/** @import { Limits } from "../limits.js" */
/** @import { JobResult } from "../results.js" */
/** @typedef {Limits & { lease_ms: number }} Welcome */
/** @typedef {{ run: string, types: string[], time_ms: number, keep_since_ms?: number }} RunFrame */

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
    isValid &&= frame.keep_since_ms === undefined || isCount(frame.keep_since_ms);
  }
  return isValid ? undefined : `the host sent an invalid ${frame.frame} frame`;
}

/**
 * The host would close the connection on an oversized result, and the worker would send it again on the next one.
 * @type {(run: string, result: JobResult, limits: Welcome) => string}
 */
export function writeFittingResult(run, result, limits) {
  const frame = writeResultFrame(run, result);
  const problem = findResultProblem(frame, result.messageCount, limits);
  if (!problem) return frame;
  return writeResultFrame(run, { ...refusedResult("output-limit", problem), isRepeat: result.isRepeat });
}
