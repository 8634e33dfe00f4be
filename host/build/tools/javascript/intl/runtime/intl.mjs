// The Intl object. The build includes a member only if the code names it; the others explain that.

import { define } from "./define.mjs";
import { supportedLocales } from "./options.mjs";
import { refuse } from "./refuse.mjs";

const MEMBERS =
  "Collator DateTimeFormat DisplayNames ListFormat Locale NumberFormat PluralRules RelativeTimeFormat Segmenter " +
  "getCanonicalLocales supportedValuesOf";
const CALLABLE_WITHOUT_NEW = ["Collator", "DateTimeFormat", "NumberFormat"];

const intl = Object.defineProperty({}, Symbol.toStringTag, { value: "Intl", configurable: true });
define(globalThis, { Intl: intl });
for (const name of MEMBERS.split(" ")) {
  define(intl, {
    [name]: function () {
      refuse(
        `Intl.${name} is not included in this handler`,
        `write Intl.${name} in its code, so that the build adds it`,
      );
    },
  });
}

/** @type {(name: string, type: any, tables?: Map<string, unknown>) => void} */
export function install(name, type, tables) {
  const api = `Intl.${name}`;
  Object.defineProperty(type.prototype, Symbol.toStringTag, { value: api, configurable: true });
  if (tables) define(type, { supportedLocalesOf: (/** @type {unknown} */ tags) => supportedLocales(tables, tags) });
  const constructor = CALLABLE_WITHOUT_NEW.includes(name)
    ? new Proxy(type, { apply: (_, __, parameters) => new type(...parameters) })
    : type;
  define(type.prototype, { constructor });
  define(intl, { [name]: constructor });
}
