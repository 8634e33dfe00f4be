// Recognises a cancellation, also in the error of `Promise.any`.

import { Cancelled } from "../../workflow/errors.js";

/** @type {(error: unknown) => boolean} */
export function isCancellation(error) {
  return error instanceof Cancelled || (error instanceof AggregateError && error.errors.some(isCancellation));
}
