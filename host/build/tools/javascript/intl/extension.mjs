// Adds Intl and the Unicode features that the engine lacks, to handlers whose code uses them.
//
// The engine has no ICU. The modules in data/ read tables from the ICU of the Node that runs the build, and the modules
// in runtime/ interpret them inside the handler. The results therefore equal those of the handler's unit tests, except
// that time zone rules are the host's.

import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import { beforeEachBuild } from "../build-state.mjs";
import { SDK_DIRECTORY } from "../resolution.mjs";

const HERE = dirname(fileURLToPath(import.meta.url));
const CACHE = join(HERE, `cache-${process.versions.node}-${process.versions.icu}-${process.versions.tz}`);

/** A regular expression literal with the flag i, and u or v; or those flags as a string. */
const UNICODE_IGNORE_CASE = /[/"][dgmsy]*(i[dgmsy]*[uv]|[uv][dgmsy]*i)[dgmsy]*(?=["\s.,;)\]])/;

/**
 * Whether a call of RegExp has flags that include u or v, or are computed. Its pattern may then come from data.
 * @type {(code: string) => boolean}
 */
function mayUseUnicodeFlag(code) {
  const tokens = /(["'`])(?:\\[^]|(?!\1)[^\\])*\1|(?<=[(,+] ?)\/(?:\\.|\[(?:\\.|[^\]\\\n])*\]|[^/\\\n[])+\/|[^]/gy;
  return [...code.matchAll(/\bRegExp\(/g)].some(({ index }) => {
    tokens.lastIndex = index + "RegExp(".length;
    let depth = 0;
    for (const { 0: token, index: position } of code.matchAll(tokens)) {
      if ("([{".includes(token)) depth++;
      else if (")]}".includes(token) && depth-- === 0) break;
      else if (token === "," && depth === 0) return !/^,\s*"[dgimsy]*"\s*\)/.test(code.slice(position, position + 80));
    }
    return false;
  });
}

/** The modules of runtime/, each with the code that needs it. */
const FEATURES = Object.entries({
  regexp: {
    test: (/** @type {string} */ code) =>
      /\\[pP]\{/.test(code) || UNICODE_IGNORE_CASE.test(code) || mayUseUnicodeFlag(code),
  },
  normalize: /\.normalize(\((\)|"NF|[\w$.]*[fF]orm)|\.(call|apply|bind)\b)|"NFK?[CD]"|prototype\.normalize\b(?! =)/,
  "lower-case": /\btoLowerCase\b/,
  "locale-case": /\btoLocale(Lower|Upper)Case\b/,
  intl: /\bIntl\b/,
  "date-time-format": /\bDateTimeFormat\b|\btoLocale(Date|Time)String\b|\.toLocaleString(\?\.)?[(.]/,
  "number-format": /\bNumberFormat\b|\.toLocaleString(\?\.)?[(.]/,
  collator: /\bCollator\b|\blocaleCompare\b/,
  "plural-rules": /\bPluralRules\b/,
  "list-format": /\bListFormat\b/,
  "relative-time-format": /\bRelativeTimeFormat\b/,
  "display-names": /\bDisplayNames\b/,
  locale: /\bIntl\??\.Locale\b|\bgetCanonicalLocales\b/,
  "supported-values": /\bsupportedValuesOf\b/,
  segmenter: /\bSegmenter\b/,
});

const REGIONAL_TAG = String.raw`[a-z]{2,3}(?:-[A-Z][a-z]{3})?-(?:[A-Z]{2}|419|001|150)|[a-z]{2}-[A-Z][a-z]{3}`;
const ANY_TAG = String.raw`[a-zA-Z]{2,3}(?:-[a-zA-Z\d]{1,8})*`;
const CALL = String.raw`(?:Intl\.\w+|toLocale\w*String|DateTimeFormat|NumberFormat)\(|localeCompare\([^,\n]+, `;
/** Packages have long lists of locales, so a tag counts there only as an argument or with a Unicode extension. */
const TAGS_IN_PACKAGES = new RegExp(String.raw`(?:${CALL})\s*\[?"(${ANY_TAG})"|"(${ANY_TAG}-u(?:-\w{2,8})+)"`, "g");
const TAGS_IN_HANDLER = new RegExp(
  String.raw`"(${REGIONAL_TAG})"|(?:[lL]ocale|LOCALE)(?:\(|: | = )"(${ANY_TAG})"`,
  "g",
);

/**
 * Splits the bundle at the comments in which esbuild names each source file, and drops the SDK and these polyfills.
 * @type {(bundle: string) => { all: string, own: string }}
 */
function applicationCode(bundle) {
  const scripts = String.raw`${basename(dirname(HERE))}/(intl/|\w+\.mjs)`;
  const packages = String.raw`javascript-\w+/node_modules/(unicode-|make-plural)`;
  const internal = new RegExp(
    String.raw`^// (sprag-data:|(.*/)?(${scripts}|${packages}|${SDK_DIRECTORY}/(workflow/)?[\w-]+\.js\n))`,
  );
  const files = bundle.split(/^(?=\/\/ \S)/m).filter((file) => !internal.test(file));
  return { all: files.join(""), own: files.filter((file) => !/^.*node_modules\//.test(file)).join("") };
}

/** @type {(tag: unknown) => boolean} */
function isSupported(tag) {
  try {
    return typeof tag === "string" && Intl.DateTimeFormat.supportedLocalesOf(tag).length > 0;
  } catch (error) {
    if (error instanceof RangeError) return false;
    throw error;
  }
}

/**
 * The `sprag.locales` of the nearest package.json.
 * @type {(directory: string) => string[]}
 */
function configuredLocales(directory) {
  const file = join(directory, "package.json");
  if (!existsSync(file)) return dirname(directory) === directory ? [] : configuredLocales(dirname(directory));
  const locales = JSON.parse(readFileSync(file, "utf8")).sprag?.locales ?? [];
  const wrong = Array.isArray(locales) ? locales.find((tag) => !isSupported(tag)) : locales;
  if (wrong === undefined) return locales;
  throw new Error(
    `${file}: sprag.locales must list locales that Node supports, such as ["de-DE"]; found ${JSON.stringify(wrong)}`,
  );
}

/**
 * Reading tables takes seconds, so they are kept for each version of Node.
 * @type {(name: string, read: () => unknown) => string}
 */
function cached(name, read) {
  const file = join(CACHE, `${name}.json`);
  if (!existsSync(file)) {
    mkdirSync(CACHE, { recursive: true });
    writeFileSync(`${file}.${process.pid}`, JSON.stringify(read()));
    renameSync(`${file}.${process.pid}`, file);
  }
  return readFileSync(file, "utf8");
}

/** @type {(json: string) => string} */
const parsed = (json) => `JSON.parse(${JSON.stringify(json)})`;

const NOTHING_FOUND = {
  directory: "",
  locales: ["en-US"],
  hasZones: false,
  hasIsoCalendar: false,
  rewritesUnicodeLiterals: false,
  properties: [""],
};
/** What the previous pass over the bundle found. */
const found = structuredClone(NOTHING_FOUND);
beforeEachBuild(() => Object.assign(found, structuredClone(NOTHING_FOUND)));

/**
 * A module that exports a table for each locale. Locales with equal tables share one.
 * @type {(name: string, read: (locale: string) => unknown, sharesEnglish?: boolean) => string}
 */
function perLocale(name, read, sharesEnglish = true) {
  const tables = found.locales.map((locale) => {
    // These two differ only in their name, and every handler has both.
    const source = sharesEnglish && locale === "en" ? "en-US" : locale;
    return cached(`${name}-${source}`, () => read(source));
  });
  const distinct = [...new Set(tables)];
  const entries = found.locales.map((tag, index) => `["${tag.toLowerCase()}", t[${distinct.indexOf(tables[index])}]]`);
  return `const t = [${distinct.map(parsed)}]; export default new Map([${entries}]);`;
}

/** @type {(name: string) => Promise<string>} */
async function dataModule(name) {
  const [collation, dates, locales, numbers, phrases, unicode, zones] = await Promise.all(
    ["collation", "dates", "locales", "numbers", "phrases", "unicode", "zones"].map(
      (file) => import(`./data/${file}.mjs`),
    ),
  );
  /** @type {(read: () => unknown) => string} */
  const shared = (read) => `export default ${parsed(cached(name, read))};`;
  const scope = found.hasZones ? "all" : "utc";
  const zoneData = () => JSON.parse(cached(`zones-${scope}`, () => zones.readZones(found.hasZones)));
  /** @type {Record<string, () => string>} */
  const modules = {
    collation: () => perLocale(name, collation.readCollation),
    dates: () => perLocale(name, dates.readDates),
    "iso-dates": () =>
      found.hasIsoCalendar
        ? perLocale(name, (locale) => dates.readDates(locale, "iso8601"))
        : "export default new Map();",
    numbers: () => perLocale(name, numbers.readNumbers),
    plurals: () => perLocale(name, phrases.readPlurals),
    lists: () => perLocale(name, phrases.readLists),
    "relative-times": () => perLocale(name, phrases.readRelativeTimes),
    "display-names": () => perLocale(name, phrases.readDisplayNames),
    "zone-names": () => perLocale(`${name}-${scope}`, (locale) => zones.readZoneNames(locale, zoneData().zones)),
    zones() {
      const data = { ...zoneData(), isComplete: found.hasZones };
      const json = JSON.stringify(data, (key, value) => (key === "examples" ? undefined : value));
      return `export default ${parsed(json)};`;
    },
    normalization: () => shared(unicode.readNormalization),
    casing: () => shared(unicode.readCasing),
    "case-groups": () => shared(unicode.readCaseGroups),
    properties: () => `${shared(unicode.readProperties)} export const named = ${JSON.stringify(found.properties)};`,
    locales: () =>
      `${perLocale(name, locales.readLocale, false)} export const aliases = ${cached("aliases", locales.readAliases)};`,
    "supported-values": () => shared(locales.readSupportedValues),
    "plural-functions"() {
      const entries = found.locales.map((tag) => {
        const rules = new Intl.PluralRules(tag).resolvedOptions().locale;
        return `["${tag.toLowerCase()}", { select: plurals.${rules === "pt-PT" ? "pt_PT" : rules.split("-")[0]} }]`;
      });
      return `import * as plurals from "make-plural/plurals"; export default new Map([${entries}]);`;
    },
  };
  return modules[name]();
}

const plugin = {
  name: "intl",
  /** @param {any} build */
  setup(build) {
    const options = build.initialOptions;
    found.directory = options.absWorkingDir;
    // esbuild turns literals with an unsupported feature into calls of RegExp, which runtime/regexp.mjs replaces.
    options.supported = {
      ...options.supported,
      "regexp-unicode-property-escapes": false,
      "regexp-sticky-and-unicode-flags": !found.rewritesUnicodeLiterals,
    };
    build.onResolve({ filter: /^sprag-data:/ }, (/** @type {{ path: string }} */ { path }) => ({
      path: path.split(":")[1],
      namespace: "sprag-data",
    }));
    build.onLoad({ filter: /./, namespace: "sprag-data" }, async (/** @type {{ path: string }} */ { path }) => ({
      contents: await dataModule(path),
      resolveDir: HERE,
    }));
  },
};

/** @type {(bundle: string) => string[]} */
function polyfills(bundle) {
  const { all, own } = applicationCode(bundle);
  const features = FEATURES.filter(([, usage]) => usage.test(all)).map(([name]) => name);
  if (features.length === 0) return [];
  const named = [...all.matchAll(TAGS_IN_PACKAGES), ...own.matchAll(TAGS_IN_HANDLER)].map((tag) => tag[1] ?? tag[2]);
  const tags = ["en", "en-US", ...named.filter(isSupported), ...configuredLocales(found.directory)];
  found.locales = Intl.getCanonicalLocales(tags);
  found.hasZones = /\btimeZone\b|\bDateTimeFormat\b/.test(all);
  found.hasIsoCalendar = /\bcalendar: ("iso8601"|iso)/.test(all);
  // esbuild overlooks a property escape inside a character class. In a string, its backslash would be doubled.
  found.rewritesUnicodeLiterals ||= UNICODE_IGNORE_CASE.test(all) || /[^\\](\\\\)*\\[pP]\{/.test(all);
  found.properties = [...new Set(all.match(/\\[pP]\{[\w=]+\}/g))];
  return features.map((name) => join(HERE, "runtime", `${name}.mjs`));
}

export const intl = { plugins: [plugin], polyfills };
