// @ts-expect-error: the build generates this module.
import functions from "sprag-data:plural-functions";

import { tableFor } from "./options.mjs";

/**
 * Returns a function from a rounded number to its plural category.
 * @type {(api: string, locales: unknown, isOrdinal?: boolean) =>
 *   (digits: { whole: string, fraction: string }) => string}
 */
export function pluralSelector(api, locales, isOrdinal = false) {
  const { select } = tableFor(api, functions, locales);
  return ({ whole, fraction }) => {
    // ICU keeps 18 digits. The rules look at the last ones, which a long number would lose as a float.
    if (whole.length > 18) whole = String(BigInt(whole.slice(-18)));
    return select((whole.length > 9 ? `1${whole.slice(-9)}` : whole) + (fraction && `.${fraction}`), isOrdinal);
  };
}
