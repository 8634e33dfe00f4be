// Compares texts by the weights of their characters: first the letters, then the accents, then the case.

import { memoize } from "./define.mjs";

/**
 * `weights` has the accent, variant and letter weights of a unit. A character in `singles` has only a letter weight,
 * which is its position. `cases` has a digit for each letter weight of a unit, unless all are zero. `laterAccents` has
 * the accent weights after a ligature's first letter, unless all are zero. `contractions` are the units of several
 * characters, longest first.
 * @typedef {{ weights: Record<string, number[]>, singles: string, cases: Record<string, string>,
 *   laterAccents: Record<string, number[]>, contractions: string[] }} Table
 */
/** @typedef {{ letters: string, accents: string, variants: string, cases: string, unknown?: string }} SortKey */

/** @type {(a: string, b: string) => number} */
const order = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

/**
 * A number sorts before the digit zero, and then by length and digits.
 * @type {(digits: string, zero: number) => string}
 */
function numberKey(digits, zero) {
  const significant = digits.replace(/^0+/, "");
  return String.fromCharCode(2 * zero, significant.length) + significant;
}

/** @type {(text: string, table: Table, unitPattern: RegExp, isNumeric: boolean) => SortKey} */
function sortKey(text, { weights, singles, cases, laterAccents }, unitPattern, isNumeric) {
  const key = { letters: "", accents: "", variants: "", cases: "" };
  const units =
    text
      .normalize()
      .replace(/[\uac00-\ud7a3]/g, (syllable) => syllable.normalize("NFD"))
      .match(unitPattern) ?? [];
  for (const unit of units) {
    if (isNumeric && unit >= "0" && unit < ":") {
      key.letters += numberKey(unit, weights[0][2]);
      continue;
    }
    const weight = weights[unit] ?? [0, 0, singles.indexOf(unit)];
    if (weight[2] < 0) return { ...key, unknown: unit };
    for (let position = 2; position < weight.length; position++) {
      key.letters += String.fromCharCode(2 * weight[position] + 1);
      key.accents += String.fromCharCode(position === 2 ? weight[0] : (laterAccents[unit]?.[position - 3] ?? 0));
      key.variants += String.fromCharCode(position === 2 ? weight[1] : 0);
      key.cases += cases[unit]?.[position - 2] ?? "0";
    }
  }
  return key;
}

/**
 * `onUnknown` is called if the order depends on a character without weights.
 * @type {(table: Table, isNumeric: boolean, sensitivity: string,
 *   onUnknown: (character: string) => number) => (a: string, b: string) => number}
 */
export function createComparer(table, isNumeric, sensitivity, onUnknown) {
  // With the flag u, the build would add the Unicode property tables to every handler that sorts.
  const units = [...table.contractions, ...(isNumeric ? ["\\d+"] : []), "[\\ud800-\\udbff][\\udc00-\\udfff]", "[^]"];
  const unitPattern = new RegExp(units.join("|"), "g");
  const keyOf = memoize((text) => sortKey(text, table, unitPattern, isNumeric));
  return (first, second) => {
    if (first === second) return 0;
    const a = keyOf(first);
    const b = keyOf(second);
    if (a.unknown && b.letters.startsWith(a.letters)) return onUnknown(a.unknown);
    if (b.unknown && a.letters.startsWith(b.letters)) return onUnknown(b.unknown);
    if (a.letters !== b.letters || sensitivity === "base") return order(a.letters, b.letters);
    if (sensitivity === "case") return order(a.cases, b.cases);
    return order(a.accents, b.accents) || (sensitivity === "accent" ? 0 : order(a.variants, b.variants));
  };
}
