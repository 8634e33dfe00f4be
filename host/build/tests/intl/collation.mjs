// Compares the collator of handlers with Node's: node collation.mjs LOCALE...
//
// The collator needs no WebAssembly, so this tries every character and every pair of difficult ones in a second.

import assert from "node:assert/strict";

import { readCollation } from "../../tools/javascript/intl/data/collation.mjs";
import { createComparer } from "../../tools/javascript/intl/runtime/sort-keys.mjs";

const DIFFICULT = [
  ..."aAäÄåÅáæÆcChHdDzZžŽǆǅeEélLsSßtTþÞiİıoøü'ʻ· -01ийあぁア한\u00ad",
  ...["aa", "Aa", "ch", "c'h", "dž", "ss", "e\u0301", "a\u030a"],
];

/** @type {(table: { weights: Record<string, number[]> }) => string[]} */
function wordsFor({ weights }) {
  const spellings = Object.keys(weights).flatMap((unit) => [unit, unit.normalize("NFKC"), unit.toUpperCase()]);
  const pairs = DIFFICULT.flatMap((first) => DIFFICULT.map((second) => first + second));
  return [...new Set([...spellings, ...pairs])];
}

for (const locale of process.argv.slice(2)) {
  const table = readCollation(locale);
  assert.ok(table.weights, `the sort order of ${locale} is refused`);
  const all = wordsFor(table);
  for (const options of [
    ...["base", "accent", "case", "variant"].map((sensitivity) => ({ sensitivity, numeric: false })),
    { sensitivity: "variant", numeric: true },
  ]) {
    const expected = new Intl.Collator(locale, options).compare;
    // NaN stands for a character that the handler would refuse.
    const actual = createComparer(table, options.numeric, options.sensitivity, () => NaN);
    const words = all.filter((word) => !Number.isNaN(actual(word, `${word}a`))).sort(expected);
    assert.ok(words.length > 0.95 * all.length, `${locale}: only ${words.length} of ${all.length} words are supported`);
    // Two orders are equal if they agree on all neighbours.
    const wrong = words.slice(1).flatMap((word, index) => {
      const order = expected(words[index], word);
      return actual(words[index], word) === order ? [] : [`${words[index]} ${order === 0 ? "=" : "<"} ${word}`];
    });
    assert.deepEqual(wrong, [], `${locale} ${JSON.stringify(options)} differs from Node's ${wrong.slice(0, 20)}`);
  }
  console.log(`ok ${locale}`);
}
