// @ts-expect-error: the package is installed with the build tools, not in this repository.
import url from "unenv/node/url";

import "../globals/web.mjs";

// The first call logs a deprecation warning, and every message would make a first call.
const { warn } = console;
console.warn = () => {};
url.parse("");
console.warn = warn;

/** @type {(domain: string) => string} */
const domainToASCII = (domain) => URL.parse(`ws://${domain}`)?.hostname ?? "";

export default {
  ...url,
  domainToASCII,
  domainToUnicode: (/** @type {string} */ domain) => url.domainToUnicode(domainToASCII(domain)),
};
