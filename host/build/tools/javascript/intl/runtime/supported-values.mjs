// @ts-expect-error: the build generates this module.
import values from "sprag-data:supported-values";

import { define } from "./define.mjs";
import "./intl.mjs";

define(Intl, {
  /** @param {string} key */
  supportedValuesOf(key) {
    if (!Object.hasOwn(values, key)) throw new RangeError(`Invalid key : ${key}`);
    return [...values[key]];
  },
});
