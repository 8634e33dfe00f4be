// Expands Unicode property escapes into the ranges of a character class.

// @ts-expect-error: the build generates this module.
import properties, { named } from "sprag-data:properties";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import matchProperty from "unicode-match-property-ecmascript";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import valueAliases from "unicode-match-property-value-ecmascript/data/mappings.js";

import { memoize } from "./define.mjs";

/** @type {(name: string) => string | undefined} */
function canonicalProperty(name) {
  try {
    return matchProperty(name);
  } catch {
    // The engine then rejects the escape with its own SyntaxError.
    return undefined;
  }
}

/** @type {(expression: string) => string[] | undefined} */
function lookUp(expression) {
  const [name, value] = expression.split("=");
  const property = canonicalProperty(name);
  if (value !== undefined) return properties[`${property}/${valueAliases.get(property)?.get(value)}`];
  return (
    properties[`General_Category/${valueAliases.get("General_Category").get(name)}`] ??
    properties[`Binary_Property/${property}`] ??
    properties[`Property_of_Strings/${name}`]
  );
}

/** @type {(bounds: number[]) => string} */
function toRanges(bounds) {
  let ranges = "";
  for (let index = 0; index < bounds.length; index += 2) {
    const [first, end] = [bounds[index], bounds[index + 1]];
    if (first < end) ranges += `\\u{${first.toString(16)}}-\\u{${(end - 1).toString(16)}}`;
  }
  return ranges;
}

/**
 * Takes an escape such as `\p{L}` or `\P{Script=Greek}`. Only the v flag allows a property that has `strings`.
 * @type {(escape: string) => { ranges: string, strings: string } | undefined}
 */
export const expandProperty = memoize((escape) => {
  const [distances, strings] = lookUp(escape.slice(3, -1)) ?? [];
  if (distances === undefined) return undefined;
  let bound = 0;
  const bounds = distances ? distances.split(",").map((distance) => (bound += parseInt(distance, 36))) : [];
  return { ranges: toRanges(escape[1] === "P" ? [0, ...bounds, 0x110000] : bounds), strings };
});

// This runs during the build, which saves the work in every message.
for (const escape of named) expandProperty(escape);
