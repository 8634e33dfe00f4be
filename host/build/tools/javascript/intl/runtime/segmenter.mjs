// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { graphemeSegments } from "unicode-segmenter/grapheme";

import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import { canonicalCase, choice, localeList, toOptions } from "./options.mjs";
import { refuse } from "./refuse.mjs";

const API = "Intl.Segmenter";

/** Grapheme boundaries are the same in every locale. */
class Segmenter {
  #locale;

  /** @param {unknown} [locales] @param {unknown} [options] */
  constructor(locales, options) {
    this.#locale = canonicalCase(localeList(locales)[0] ?? "en-US");
    const granularity = choice(API, toOptions(options), "granularity", ["grapheme", "word", "sentence"], "grapheme");
    if (granularity !== "grapheme") {
      refuse(`${API}: the granularity ${granularity} is not supported`, "split the text with a regular expression");
    }
  }

  /** @param {unknown} text */
  segment(text) {
    const input = String(text);
    function* segments() {
      for (const { segment, index } of graphemeSegments(input)) yield { segment, index, input };
    }
    /** @type {(position?: number) => object | undefined} */
    const containing = (position = 0) =>
      segments().find(({ segment, index }) => position >= index && position < index + segment.length);
    return { [Symbol.iterator]: segments, containing };
  }

  resolvedOptions() {
    return { locale: this.#locale, granularity: "grapheme" };
  }
}

install("Segmenter", Segmenter);
define(Segmenter, {
  supportedLocalesOf: (/** @type {unknown} */ tags) => [...new Set(localeList(tags).map(canonicalCase))],
});
