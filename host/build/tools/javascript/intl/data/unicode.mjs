// Character tables for normalisation, case mapping and regular expressions.

import { createRequire } from "node:module";

const require = createRequire(import.meta.url);

/** The planes that have characters with a decomposition or a case. */
const characters = () =>
  Array.from({ length: 0x30000 }, (_, code) => String.fromCodePoint(code)).filter((text) => !/\p{Cs}/u.test(text));

/** @type {() => object} */
export function readNormalization() {
  /** @type {Record<string, Record<string, string | number>>} */
  const { canonical, compatible, composed, classes } = { canonical: {}, compatible: {}, composed: {}, classes: {} };
  /** @type {(a: string, b: string) => boolean} */
  const areSwapped = (a, b) => (a + b).normalize("NFD") !== a + b;
  /** @type {string[]} */
  const marks = [];
  // Hangul syllables are computed.
  for (const character of characters().filter((text) => !/[\uac00-\ud7a3]/.test(text))) {
    const [nfd, nfkd] = [character.normalize("NFD"), character.normalize("NFKD")];
    if (nfkd !== nfd) compatible[character] = nfkd;
    if (nfd !== character) {
      canonical[character] = nfd;
      const parts = [...nfd];
      if (nfd.normalize() === character) composed[parts.slice(0, -1).join("").normalize() + parts.at(-1)] = character;
    } else if (areSwapped("\u0345", character) || areSwapped(character, "\u0334")) marks.push(character);
  }
  // Only the order of the combining classes matters.
  marks.sort((a, b) => Number(areSwapped(a, b)) - Number(areSwapped(b, a)));
  let rank = 1;
  marks.forEach((mark, index) => (classes[mark] = index > 0 && areSwapped(mark, marks[index - 1]) ? ++rank : rank));
  return { canonical, compatible, composed, classes };
}

/**
 * For each Unicode property, the distances between the starts and ends of its ranges in base 36, and its strings.
 * @type {() => Record<string, string[]>}
 */
export function readProperties() {
  const entries = [...require("regenerate-unicode-properties")].flatMap(([property, values]) =>
    values.map((/** @type {string} */ value) => {
      const { characters, strings = [] } = require(`regenerate-unicode-properties/${property}/${value}.js`);
      /** @type {number[]} */
      const bounds = characters.data;
      const distances = bounds.map((bound, index) => (bound - (bounds[index - 1] ?? 0)).toString(36));
      return [`${property}/${value}`, [distances.join(), strings.join("|")]];
    }),
  );
  return Object.fromEntries(entries);
}

/**
 * The characters that decide whether a sigma ends a word, as the contents of character classes.
 * @type {() => object}
 */
export function readCasing() {
  const [ignorable, cased] = ["Case_Ignorable", "Cased"].map((name) =>
    require(`regenerate-unicode-properties/Binary_Property/${name}.js`).characters.toString({ hasUnicodeFlag: true }),
  );
  return { ignorable, cased };
}

/**
 * The groups of characters that the flags `iu` treat as equal.
 * @type {() => string[]}
 */
export function readCaseGroups() {
  const cased = characters().filter((text) => /[\p{CWCM}\p{CWCF}]/u.test(text));
  const all = cased.join("");
  const groups = cased.map((character) => all.match(new RegExp(character, "giu")) ?? []);
  return [...new Set(groups.filter((group) => group.length > 1).map((group) => group.join("")))];
}
