// String.prototype.normalize, by the algorithms of Unicode Standard Annex 15.

// @ts-expect-error: the build generates this module.
import data from "sprag-data:normalization";

import { define } from "./define.mjs";

const { canonical, compatible, composed, classes } = data;

// A Hangul syllable is a leading consonant, a vowel and an optional trailing consonant.
const [SYLLABLES, LEADS, VOWELS, TRAILS] = [0xac00, 0x1100, 0x1161, 0x11a7];
const [LEAD_COUNT, VOWEL_COUNT, TRAIL_COUNT] = [19, 21, 28];

/** @type {(code: number, first: number, count: number) => boolean} */
const isIn = (code, first, count) => code >= first && code < first + count;
/** @type {(code: number) => boolean} */
const isSyllable = (code) => isIn(code, SYLLABLES, LEAD_COUNT * VOWEL_COUNT * TRAIL_COUNT);

/** @type {(character: string) => string} */
function decomposeHangul(character) {
  const code = character.charCodeAt(0);
  if (!isSyllable(code)) return character;
  const [pair, trail] = [Math.floor((code - SYLLABLES) / TRAIL_COUNT), (code - SYLLABLES) % TRAIL_COUNT];
  const start = String.fromCharCode(LEADS + Math.floor(pair / VOWEL_COUNT), VOWELS + (pair % VOWEL_COUNT));
  return trail ? start + String.fromCharCode(TRAILS + trail) : start;
}

/** @type {(first: string, second: string) => string | undefined} */
function composeHangul(first, second) {
  const [a, b] = [first.charCodeAt(0), second.charCodeAt(0)];
  if (isIn(a, LEADS, LEAD_COUNT) && isIn(b, VOWELS, VOWEL_COUNT)) {
    return String.fromCharCode(SYLLABLES + ((a - LEADS) * VOWEL_COUNT + b - VOWELS) * TRAIL_COUNT);
  }
  const takesTrail = isSyllable(a) && (a - SYLLABLES) % TRAIL_COUNT === 0;
  return takesTrail && isIn(b, TRAILS + 1, TRAIL_COUNT - 1) ? String.fromCharCode(a + b - TRAILS) : undefined;
}

/** @type {(text: string, isCompatible: boolean) => string[]} */
function decompose(text, isCompatible) {
  /** @type {string[]} */
  const result = [];
  for (const character of text) {
    for (const part of (isCompatible && compatible[character]) || canonical[character] || decomposeHangul(character)) {
      let position = result.length;
      if (classes[part]) while (classes[result[position - 1]] > classes[part]) position--;
      result.splice(position, 0, part);
    }
  }
  return result;
}

/** @type {(characters: string[]) => string[]} */
function compose(characters) {
  /** @type {string[]} */
  const result = [];
  let starter = -1;
  for (const character of characters) {
    const rank = classes[character] ?? 0;
    const isReachable = starter >= 0 && (starter === result.length - 1 || classes[result[result.length - 1]] < rank);
    const pair = isReachable && (composed[result[starter] + character] ?? composeHangul(result[starter], character));
    if (pair) result[starter] = pair;
    else if (rank === 0) starter = result.push(character) - 1;
    else result.push(character);
  }
  return result;
}

define(String.prototype, {
  normalize(form = "NFC") {
    if (this === undefined || this === null)
      throw new TypeError("String.prototype.normalize called on null or undefined");
    const [text, name] = [String(this), String(form)];
    if (!["NFC", "NFD", "NFKC", "NFKD"].includes(name)) {
      throw new RangeError("The normalization form should be one of NFC, NFD, NFKC, NFKD.");
    }
    if (!(name === "NFC" ? /[\u0300-\uffff]/ : /[\u00a0-\uffff]/).test(text)) return text;
    const characters = decompose(text, name.includes("K"));
    return (name.endsWith("C") ? compose(characters) : characters).join("");
  },
});
