// Reads a locale's sort order from Node by sorting the characters of the scripts that are supported.

import { createComparer } from "../runtime/sort-keys.mjs";
import { combinations } from "./table.mjs";

/** The scripts of the Basic Multilingual Plane, and emoji. Rare ideographs, ligatures and variants are left out. */
const RANGES = [
  [0, 0x1dd2],
  [0x1e00, 0x2e7f],
  [0x3000, 0x30fe],
  [0x3105, 0x312f],
  [0x4e00, 0x9fff],
  [0xa000, 0xa721],
  [0xa770, 0xabff],
  [0xfb00, 0xfb06],
  [0xfe00, 0xfe0f],
  [0xfeff, 0xfeff],
  [0x1f1e6, 0x1f1ff],
  [0x1f300, 0x1faff],
];
const LOWER = [..."abcdefghijklmnopqrstuvwxyz"];
const LETTERS = [...LOWER, "ž"].flatMap((letter) => [letter, letter.toUpperCase()]);
/** Parts of letters in some languages: "l·" in Catalan, "oʻ" in Uzbek and "'y" in Hausa. */
const LETTER_MARKS = [..."·'‘’ʻʼ"];
/** The Thai and the Lao vowel "am", typed as two characters. */
const SPLIT_VOWELS = ["\u0e4d\u0e32", "\u0ecd\u0eb2"];
/** Sorts after every other character. */
const LAST = "\uffff";
/** The distance between the weights of single letters, which leaves room for ligatures. */
const GAP = 64;

/** @typedef {(a: string, b: string) => number} Compare */

/**
 * Groups units by their first-level weights. Most have one; "æ" has those of "a" and "e".
 * @type {(units: string[], base: Compare) => { letters: string[][], expansions: Map<string, string[]> }}
 */
function groupUnits(units, base) {
  /** @type {string[][]} */
  const letters = [];
  const compound = [];
  for (const unit of units) {
    const group = letters.at(-1);
    if (group && base(group[0], unit) === 0) group.push(unit);
    else if (group && base(unit, group[0] + LAST) < 0) compound.push(unit);
    else letters.push([unit]);
  }
  const expansions = new Map();
  for (const unit of compound) {
    let [text, weights] = ["", ""];
    while (weights.length < 5 && base(text, unit) !== 0) {
      let [low, high] = [0, letters.length];
      while (high - low > 1) {
        const middle = (low + high) >> 1;
        if (base(text + letters[middle][0], unit) <= 0) low = middle;
        else high = middle;
      }
      text += letters[low][0];
      weights += String.fromCharCode(low);
    }
    // A unit that expands to unsupported characters is itself unsupported.
    if (base(text, unit) === 0) expansions.set(weights, [...(expansions.get(weights) ?? []), unit]);
  }
  return { letters, expansions };
}

/**
 * Finds the sequences that sort as one letter, such as "ch" in Czech. A combining grapheme joiner breaks them up.
 * @type {(characters: string[], variant: Compare) => string[]}
 */
function findContractions(characters, variant) {
  /** @type {(pair: { first: string, second: string }) => boolean} */
  const isContraction = ({ first, second }) => variant(first + second, `${first}\u034f${second}`) !== 0;
  const parts = [...LETTERS, ...LETTER_MARKS];
  // The Breton "c'h" has three characters.
  const firsts = [...parts, ...LETTER_MARKS.flatMap((mark) => [`c${mark}`, `C${mark}`])];
  const plain = combinations({ first: firsts, second: parts }).filter(isContraction);
  // ICU matches decomposed text, so the Danish "aä" is the letter "aa" with an accent.
  const accents = characters.map((character) => ({ character, decomposed: character.normalize("NFD") }));
  const accented = plain.flatMap(({ first, second }) =>
    accents
      .filter(({ decomposed }) => decomposed.startsWith(second.normalize("NFD")))
      .map(({ character }) => ({ first, second: character })),
  );
  return [...new Set(accented.filter(isContraction).map(({ first, second }) => first + second))];
}

/**
 * The case weights of units, as a digit for each first-level weight; absent if all are zero. They cannot be derived
 * from `toLowerCase`: Danish sorts upper case first, "Ch" is between "ch" and "CH", and small kana count as lower case.
 * @type {(letters: string[][], expansions: Map<string, string[]>, byCase: Compare) => Record<string, string>}
 */
function readCases(letters, expansions, byCase) {
  /** For each letter, one unit of each case, in order. */
  const samples = letters.map((group) =>
    [...group].sort(byCase).filter((unit, index, all) => index === 0 || byCase(all[index - 1], unit) !== 0),
  );
  const cases = /** @type {Record<string, string>} */ ({});
  /** @type {(unit: string, primary: number[]) => void} */
  const read = (unit, primary) => {
    const spelled = primary.map((index) => samples[index][0]);
    const ranks = primary.map((index, position) => {
      const isReached = (/** @type {string} */ sample) => {
        const parts = spelled.map((part, at) => (at === position ? sample : part));
        return byCase(parts.join("\u034f"), unit) <= 0;
      };
      const rank = samples[index].slice(1).filter(isReached).length;
      spelled[position] = samples[index][rank];
      return rank;
    });
    if (ranks.some((rank) => rank > 0)) cases[unit] = ranks.join("");
  };
  letters.forEach((group, index) => group.forEach((unit) => read(unit, [index])));
  for (const [key, group] of expansions) for (const unit of group) read(unit, primaryWeights(key));
  return cases;
}

/** @type {(key: string) => number[]} */
const primaryWeights = (key) => key.split("").map((character) => character.charCodeAt(0));

/**
 * Ranks the characters that count only as accents, such as Thai tone marks, from 1. A mark that only distinguishes
 * variants, as vowel signs do in Arabic locales, has a negative rank.
 * @type {(characters: string[], base: Compare, accent: Compare, variant: Compare) => Record<string, number>}
 */
function readMarks(characters, base, accent, variant) {
  const marks = characters
    .filter((character) => base(character, "") === 0 && variant(character, "") !== 0)
    .sort(variant);
  /** @type {Record<string, number>} */
  const ranks = {};
  for (const [index, mark] of marks.entries()) {
    if (accent(mark, "") === 0) ranks[mark] = index - marks.length;
    else ranks[mark] = index > 0 && accent(marks[index - 1], mark) === 0 ? ranks[marks[index - 1]] : index + 1;
  }
  return ranks;
}

/** @type {(characters: string[]) => string} Each script has its ten digits in a row. */
const readZeros = (characters) =>
  [...characters.filter((character) => /\p{Nd}/u.test(character)).filter((_, index) => index % 10 === 0), "０"].join(
    "",
  );

/** @type {(locale: string) => object} */
export function readCollation(locale) {
  const [base, accent, byCase, variant] = /** @type {const} */ (["base", "accent", "case", "variant"]).map(
    (sensitivity) => new Intl.Collator(locale, { sensitivity, numeric: false }).compare,
  );
  const characters = RANGES.flatMap(([first, last]) =>
    Array.from({ length: last - first + 1 }, (_, index) => String.fromCodePoint(first + index)),
  ).filter((character) => /\P{Cn}/u.test(character) && character === character.normalize());
  const sequences = [...findContractions(characters, variant), ...SPLIT_VOWELS];
  // A capital such as "J̌" has no character of its own, but must have the accent weight of its small letter.
  const capitals = [...characters, ...sequences].map((unit) => unit.toUpperCase().normalize());
  const contractions = [...new Set([...sequences, ...capitals.filter((unit) => /^\P{M}+\p{M}+$/u.test(unit))])];
  // Japanese sorts the long vowel mark as the vowel before it, which the tables cannot express.
  const excluded = base("アー", "アア") === 0 ? "ー" : "";
  const units = [...characters, ...contractions]
    .filter((unit) => unit !== excluded && base(unit, "") !== 0)
    .sort(variant);
  const { letters, expansions } = groupUnits(units, base);

  /** For each unit, the second- and third-level weights, followed by the first-level weights. */
  const weights = /** @type {Record<string, number[]>} */ ({});
  for (const character of characters) if (variant(character, "") === 0) weights[character] = [];
  /** @type {(texts: string[], primary: number[], step: number, known: Map<string, number[]>) => void} */
  const rank = (texts, primary, step, known) => {
    let [second, third] = [0, 0];
    texts.forEach((text, index) => {
      const previous = texts[index - 1] ?? text;
      if (known.has(text)) return void ([second, third] = known.get(text) ?? []);
      if (accent(previous, text) !== 0) [second, third] = [second + step, 0];
      else if (variant(previous, text) !== 0) third += step;
      weights[text] = [second, third, ...primary];
    });
  };
  letters.forEach((group, index) => rank(group, [index], GAP, new Map()));
  /**
   * The second-level weights of a ligature's later letters, unless all are zero. "ǆ" ends with an accent, and Chinese
   * sorts vowels with tone marks before plain ones.
   */
  const laterAccents = /** @type {Record<string, number[]>} */ ({});
  for (const [key, group] of expansions) {
    const primary = primaryWeights(key);
    const lowest = primary.slice(1).map((index) => letters[index][0]);
    /** @type {Map<string, string[]>} */
    const byEnding = new Map();
    for (const unit of group) {
      const parts = [...unit.normalize("NFKC").toLowerCase()];
      const accents = parts.slice(1).map((part) => weights[part]?.[0] ?? 0);
      const isSpelling = parts.length === primary.length && accent(unit, parts.join("")) === 0;
      if (isSpelling && accents.some((weight) => weight > 0)) laterAccents[unit] = accents;
      const ending = (laterAccents[unit] ? parts.slice(1) : lowest).join("");
      byEnding.set(ending, [...(byEnding.get(ending) ?? []), unit]);
    }
    for (const [ending, ligatures] of byEnding) {
      const spelled = new Map(letters[primary[0]].map((first) => [first + ending, weights[first]]));
      rank([...new Set([...spelled.keys(), ...ligatures])].sort(variant), primary, 1, spelled);
    }
  }

  // Most characters are alone with their weight, and are stored at that position of a string.
  const isAlone = letters.map((group) => group.length === 1 && group[0].length === 1);
  const singles = letters.map((group, index) => (isAlone[index] ? group[0] : "\0")).join("");
  for (const character of singles) if (character !== "\0") delete weights[character];

  const table = {
    weights,
    singles,
    laterAccents,
    marks: readMarks(characters, base, accent, variant),
    zeros: readZeros(characters),
    cases: readCases(letters, expansions, byCase),
    contractions: contractions.filter((unit) => weights[unit]).sort((a, b) => b.length - a.length),
  };
  const resolved = new Intl.Collator(locale).resolvedOptions();
  // The tables cannot express longer contractions (Hungarian) or accents that count from the end (Canadian French).
  const compare = createComparer(table, false, "variant", () => {});
  const triples = combinations({ a: LOWER, b: LOWER, c: LOWER }).map(({ a, b, c }) => a + b + c);
  const words = [...triples, "côte", "coté", "a b", "a-c"].sort(variant);
  const isExact = words.slice(1).every((word, index) => compare(words[index], word) === variant(words[index], word));
  return { locale: resolved.locale, resolved, isExact, ...table };
}
