// Refuses a date that would be written in the format of another locale, in which 3 April can read as 4 March.

import { beforeEachRun } from "../../rejections.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));

/**
 * Throws nothing, so a handler that ignores the refusal gets the other format.
 * @type {(locale: string, problem: string, remedy: string) => void}
 */
export function refuseDate(locale, problem, remedy) {
  const text = `${problem}${runtime.describePlace(new Error())}. ${remedy}`;
  const report = () => host.imports["sprag:handler/context"].refuse(`locale:${locale}`, text);
  // Every run can use a text that top-level code has formatted.
  if (host.isLoading || host.isRepeatingTopLevel) beforeEachRun.push(report);
  else if (!host.isTryingTimers) report();
}
