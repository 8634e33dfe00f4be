// Replaces RegExp with a constructor that rewrites what the engine lacks: property escapes, and the case folding of the
// flags `iu`. The build turns the literals that need it into calls of this constructor.

// @ts-expect-error: the build generates this module.
import caseGroups from "sprag-data:case-groups";

import { define, memoize } from "./define.mjs";
import { expandProperty } from "./properties.mjs";

const NativeRegExp = RegExp;
const nativeSource = /** @type {() => string} */ (Object.getOwnPropertyDescriptor(RegExp.prototype, "source")?.get);

const ESCAPE = /\\(?:[pPuq]\{[^}]*\}|u[dD][89abAB]\w\w\\u[dD][c-fC-F]\w\w|u\w{4}|x\w\w|c\w|[^])/;
/** An escape or a character. */
const TOKEN = new RegExp(`${ESCAPE.source}|[^]`, "uy");
const GROUP_OR_QUANTIFIER =
  /\(\?(?:<[^=!>][^>]*>|<?[=!]|[a-z-]*:)|\{[\d,]*\}|[()|^$.*+?]|\\(?:[bB]|k<[^>]*>|[1-9]\d*)/y;

/**
 * For each character that the engine does not fold like Unicode, its group. Examples are ß and ẞ, or k and U+212A.
 * @type {Map<string, string>}
 */
const unfolded = new Map();
for (const group of caseGroups) {
  const characters = [...group];
  if (characters.every((character) => new NativeRegExp(`^[${character}]+$`, "iu").test(group))) continue;
  for (const character of characters) unfolded.set(character, group);
}
const UNFOLDED = [...unfolded.keys()].join("");

/**
 * Extends a character or class by the other cases of what it matches.
 * @type {(atom: string, mode: string) => string}
 */
function foldCase(atom, mode) {
  if (atom === "\\W" || atom.startsWith("[^")) {
    const positive = atom === "\\W" ? "\\w" : `[${atom.slice(2).replace(/^\^/, "\\^")}`;
    return `(?:(?!${foldCase(positive, mode)})[^])`;
  }
  const matched = new Set(UNFOLDED.match(new NativeRegExp(atom, `gi${mode}`)));
  const groups = new Set([...matched].map((character) => unfolded.get(character) ?? ""));
  const missing = [...[...groups].join("")].filter((character) => !matched.has(character)).join("");
  return missing ? `(?:${atom}|[${missing}])` : atom;
}

/**
 * An escape that is invalid here is left for the engine to reject.
 * @type {(escape: string, mode: string, isInClass: boolean) => string}
 */
function rewriteProperty(escape, mode, isInClass) {
  const isNegated = escape[1] === "P";
  const property = expandProperty(mode === "v" ? `\\p${escape.slice(2)}` : escape);
  if (!property || (property.strings && (mode === "u" || isNegated))) return escape;
  const strings = property.strings && `\\q{${property.strings}}`;
  if (mode === "v") return `[${isNegated ? "^" : ""}${property.ranges}${strings}]`;
  return isInClass ? property.ranges : `[${property.ranges}]`;
}

/** The key is the mode (u or v), then i or a space, then the pattern. */
const rewrite = memoize((key) => {
  const [mode, ignoresCase] = [key[0], key[1] === "i"];
  let [result, atom, depth] = ["", "", 0];
  for (let position = 2; position < key.length;) {
    GROUP_OR_QUANTIFIER.lastIndex = TOKEN.lastIndex = position;
    const syntax = depth === 0 ? GROUP_OR_QUANTIFIER.exec(key)?.[0] : undefined;
    const token = syntax ?? TOKEN.exec(key)?.[0] ?? "";
    position += token.length;
    if (token === "[" && (depth === 0 || mode === "v")) depth++;
    if (token === "]" && depth > 0) depth--;
    // A property cannot start a range.
    const isInRange = () => mode === "u" && depth > 0 && /^-[^\]]/.test(key.slice(position));
    atom += /^\\[pP]\{/.test(token) && !isInRange() ? rewriteProperty(token, mode, depth > 0) : token;
    if (depth > 0) continue;
    result += ignoresCase && !syntax ? foldCase(atom, mode) : atom;
    atom = "";
  }
  return result + atom;
});

/** @type {Record<string, string>} */
const ESCAPES = { "/": "\\/", "\n": "\\n", "\r": "\\r", "\u2028": "\\u2028", "\u2029": "\\u2029" };

/** @type {(pattern: string) => string} */
const toSource = (pattern) =>
  pattern
    .replace(/\\[^]|\[(?:\\[^]|[^\]\\])*\]|\//g, (token) => ESCAPES[token] ?? token)
    .replace(/[\n\r\u2028\u2029]/g, (character) => ESCAPES[character]);

/** The original patterns of the rewritten expressions. */
const patterns = new WeakMap();

/** @type {(parameters: any[], target: Function) => RegExp} */
function construct([pattern, flags], target) {
  if (pattern instanceof NativeRegExp) {
    if (flags === undefined) flags = pattern.flags;
    pattern = patterns.get(pattern) ?? nativeSource.call(pattern);
  }
  const mode = flags !== undefined && /[uv]/.exec(flags)?.[0];
  const ignoresCase = mode && /i/.test(flags);
  if (!mode || pattern === undefined || !(ignoresCase || /\\[pP]\{/.test(pattern))) {
    return Reflect.construct(NativeRegExp, [pattern, flags], target);
  }
  const regexp = Reflect.construct(
    NativeRegExp,
    [rewrite(`${mode}${ignoresCase ? "i" : " "}${pattern}`), flags],
    target,
  );
  patterns.set(regexp, String(pattern));
  return regexp;
}

const Replacement = new Proxy(NativeRegExp, {
  construct: (_, parameters, target) => construct(parameters, target),
  apply: (_, __, [pattern, flags]) =>
    flags === undefined && pattern instanceof NativeRegExp ? pattern : construct([pattern, flags], NativeRegExp),
});

Object.defineProperty(NativeRegExp.prototype, "source", {
  get() {
    return patterns.has(this) ? toSource(patterns.get(this)) : nativeSource.call(this);
  },
});
define(NativeRegExp.prototype, { constructor: Replacement });
define(globalThis, { RegExp: Replacement });
