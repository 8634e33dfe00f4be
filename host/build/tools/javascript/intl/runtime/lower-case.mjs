// The engine's toLowerCase ignores that a capital sigma at the end of a word becomes "ς".

// @ts-expect-error: the build generates this module.
import casing from "sprag-data:casing";

import { define } from "./define.mjs";

const { cased, ignorable } = casing;
const letter = `(?!${ignorable})${cased}`;
const FINAL_SIGMA = new RegExp(`Σ(?<=${letter}${ignorable}*Σ)(?!${ignorable}*${letter})`, "gu");

const native = String.prototype.toLowerCase;
define(String.prototype, {
  toLowerCase() {
    const text = native.call(this);
    return text.includes("σ") ? native.call(String(this).replace(FINAL_SIGMA, "ς")) : text;
  },
});
