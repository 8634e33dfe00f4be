// Compares texts by the weights of their characters: first the letters, then the accents, then the case.

import { memoize } from "./define.mjs";

/**
 * `weights` has the accent, variant and letter weights of a unit. A character in `singles` has only a letter weight,
 * which is its position. `cases` has a digit for each letter weight of a unit, unless all are zero. `laterAccents` has
 * the accent weights after a ligature's first letter, unless all are zero. `contractions` are the units of several
 * characters, longest first. `marks` has the accent weight of each character that is no letter, and `zeros` the first
 * digit of each script.
 * @typedef {{ weights: Record<string, number[]>, singles: string, cases: Record<string, string>,
 *   laterAccents: Record<string, number[]>, contractions: string[], marks: Record<string, number>,
 *   zeros: string }} Table
 */
/** @typedef {{ letters: string, accents: string, variants: string, cases: string, hasUnknown: boolean }} SortKey */

/** Thai, Lao and two Tai scripts write these vowels before the consonant that they sort after. */
const LEADING_VOWEL = new RegExp(
  "([\u0e40-\u0e44\u0ec0-\u0ec4\u19b5-\u19b7\u19ba\uaab5\uaab6\uaab9\uaabb\uaabc])" +
    "([\u0e01-\u0e2e\u0e81-\u0eae\u0edc-\u0edf\u1980-\u19ab\uaa80-\uaaaf])",
  "g",
);
/** Above every weight of a letter, or of an accent that is part of one. */
const HIGH_WEIGHT = 0xf000;

/** @type {(a: string, b: string) => number} */
const order = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

/**
 * A number sorts before the digit zero, and then by length and digits.
 * @type {(digits: string, zero: number) => string}
 */
function numberKey(digits, zero) {
  const significant = digits.replace(/^0+/, "");
  return String.fromCharCode(zero, significant.length) + significant;
}

/** @type {(text: string, zeros: string) => string} */
const withAsciiDigits = (text, zeros) =>
  text.replace(/[\u0660-\uff19]/g, (character) => {
    const values = Array.from(zeros, (zero) => character.charCodeAt(0) - zero.charCodeAt(0));
    return String(values.find((value) => value >= 0 && value < 10) ?? character);
  });

/** @type {(text: string, table: Table, unitPattern: RegExp, isNumeric: boolean) => SortKey} */
function sortKey(text, { weights, singles, cases, laterAccents, marks, zeros }, unitPattern, isNumeric) {
  const key = { letters: "", accents: "", variants: "", cases: "", hasUnknown: false };
  const zero = weights[0][2];
  /** @type {(part: string, extraVariant: number) => void} */
  const append = (part, extraVariant) => {
    const units = part
      .replace(/[\uac00-\ud7a3]/g, (syllable) => syllable.normalize("NFD"))
      .replace(LEADING_VOWEL, "$2$1")
      .match(unitPattern);
    for (const unit of units ?? []) {
      if (isNumeric && unit >= "0" && unit < ":") {
        key.letters += numberKey(unit, zero);
        continue;
      }
      if (marks[unit]) {
        key[marks[unit] > 0 ? "accents" : "variants"] += String.fromCharCode(HIGH_WEIGHT + marks[unit]);
        continue;
      }
      const weight = weights[unit] ?? [0, 0, singles.indexOf(unit)];
      if (weight[2] < 0) {
        appendUnlisted(unit);
        continue;
      }
      for (let position = 2; position < weight.length; position++) {
        // The weight before that of zero is left to numbers.
        key.letters += String.fromCharCode(weight[position] + Number(weight[position] >= zero));
        key.accents += String.fromCharCode(position === 2 ? weight[0] : (laterAccents[unit]?.[position - 3] ?? 0));
        key.variants += String.fromCharCode((position === 2 ? weight[1] : 0) + extraVariant);
        key.cases += cases[unit]?.[position - 2] ?? "0";
      }
    }
  };
  /** @type {(character: string) => void} A form such as the full-width "Ａ" sorts just after its plain spelling. */
  const appendUnlisted = (character) => {
    const plain = character.normalize("NFKC");
    if (plain !== character) return append(plain, 1);
    const code = character.codePointAt(0) ?? 0;
    key.letters += String.fromCharCode(HIGH_WEIGHT + (code >> 16), code & 0xffff);
    key.hasUnknown = true;
  };
  append((isNumeric ? withAsciiDigits(text, zeros) : text).normalize(), 0);
  return key;
}

/**
 * `onUnknown` is called for a text that has a character without weights.
 * @type {(table: Table, isNumeric: boolean, sensitivity: string, onUnknown: () => void) =>
 *   (a: string, b: string) => number}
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
    if (a.hasUnknown || b.hasUnknown) onUnknown();
    if (a.letters !== b.letters || sensitivity === "base") return order(a.letters, b.letters);
    if (sensitivity === "case") return order(a.cases, b.cases);
    return order(a.accents, b.accents) || (sensitivity === "accent" ? 0 : order(a.variants, b.variants));
  };
}
