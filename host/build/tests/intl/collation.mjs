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

const NAMES = `สมชาย เกษม กมล แก้ว แกว อรุณ ไพโรจน์ น้ำ ສົມ ເກດ अमित अंकित अकित प्रिया कृष्ण क़मर कमल முருகன் கோபால் রহিম Արամ ნინო
  አበበ שָׂרָה שרה مُحَمَّد محمد پرویز Ọláyẹ́mí សុខា မောင် ඉෂාන් ರಾಮ రాము ᏣᎳᎩ ᐃᓄᒃ Ｂｏｂ ｻﾄｳ`.split(/\s+/);

/** @type {(table: { weights: Record<string, number[]> }) => string[]} */
function wordsFor({ weights, singles }) {
  const spellings = Object.keys(weights).flatMap((unit) => [unit, unit.normalize("NFKC"), unit.toUpperCase()]);
  const pairs = DIFFICULT.flatMap((first) => DIFFICULT.map((second) => first + second));
  return [...new Set([...spellings, ...singles, ...pairs, ...NAMES])];
}

for (const locale of process.argv.slice(2)) {
  const table = readCollation(locale);
  assert.ok(table.isExact, `the sort order of ${locale} is approximate`);
  const all = wordsFor(table);
  for (const options of [
    ...["base", "accent", "case", "variant"].map((sensitivity) => ({ sensitivity, numeric: false })),
    { sensitivity: "variant", numeric: true },
  ]) {
    const expected = new Intl.Collator(locale, options).compare;
    const unknown = new Set();
    let current;
    const actual = createComparer(table, options.numeric, options.sensitivity, () => unknown.add(current));
    for (current of all) actual(current, `${current}a`);
    const words = all.filter((word) => !unknown.has(word)).sort(expected);
    assert.deepEqual(
      NAMES.filter((name) => unknown.has(name)),
      [],
    );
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
