// Finds the options in tsconfig.json that would change what the code does, and that esbuild does not apply.

import { existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join, relative, resolve } from "node:path";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { transform } from "esbuild";

/** @typedef {{ file: string, options: Record<string, any>, references: string[], files: string[] }} Config */
/** @typedef {{ id: string, text: string, location?: { file: string, line: number } }} Warning */

/** The options that esbuild applies, but only from the nearest tsconfig.json and the files that it extends. */
const APPLIED = [
  "experimentalDecorators",
  "useDefineForClassFields",
  "verbatimModuleSyntax",
  "preserveValueImports",
  "jsxFactory",
  "jsxFragmentFactory",
  "jsxImportSource",
];
const COMPILE_FIRST = 'compile the project with tsc and set "main" in package.json to the output';

/** @type {(path: string) => boolean} */
const isFile = (path) => existsSync(path) && statSync(path).isFile();

/** @type {(file: string) => any} The format allows comments and trailing commas. */
function readJson(file) {
  const text = readFileSync(file, "utf8")
    .replace(/("(?:\\.|[^"\\])*")|\/\/.*|\/\*[^]*?\*\//g, "$1")
    .replace(/("(?:\\.|[^"\\])*")|,(?=\s*[}\]])/g, "$1");
  try {
    return JSON.parse(text.trim() || "{}");
  } catch (cause) {
    throw new Error(`cannot read ${file}: ${/** @type {Error} */ (cause).message}`, { cause });
  }
}

/** @type {(specifier: string, importer: string) => string | undefined} esbuild warns if there is none. */
function findBase(specifier, importer) {
  const require = createRequire(importer);
  const roots = /^[./]/.test(specifier) ? [dirname(importer)] : (require.resolve.paths(specifier) ?? []);
  const candidates = roots.flatMap((root) => {
    const path = resolve(root, specifier);
    const manifest = join(path, "package.json");
    return [path, `${path}.json`, join(path, (isFile(manifest) && readJson(manifest).tsconfig) || "tsconfig.json")];
  });
  const found = candidates.find(isFile);
  if (found) return realpathSync(found);
  try {
    // The `exports` of a package can give the file another name.
    return require.resolve(specifier);
  } catch (/** @type {any} */ error) {
    if (["MODULE_NOT_FOUND", "ERR_PACKAGE_PATH_NOT_EXPORTED"].includes(error.code)) return undefined;
    throw error;
  }
}

/** @type {(file: string, children?: string[]) => Config} */
function readConfig(file, children = []) {
  const json = readJson(file);
  const bases = [json.extends ?? []]
    .flat()
    .flatMap((specifier) => findBase(specifier, file) ?? [])
    .filter((base) => base.endsWith(".json") && !children.includes(base))
    .map((base) => readConfig(base, [...children, file]));
  // A file without sources of its own leaves them to its references.
  const references = json.files?.length === 0 && !json.include?.length ? (json.references ?? []) : [];
  return {
    file,
    options: Object.assign({}, ...bases.map((base) => base.options), json.compilerOptions),
    references: references.flatMap((/** @type {any} */ { path }) => findBase(resolve(dirname(file), path), file) ?? []),
    files: [file, ...bases.flatMap((base) => base.files)],
  };
}

/** @type {(directory: string) => string | undefined} */
function nearestConfig(directory) {
  const file = join(directory, "tsconfig.json");
  if (isFile(file)) return file;
  return dirname(directory) === directory ? undefined : nearestConfig(dirname(directory));
}

/** @type {(file: string) => Promise<boolean>} */
async function hasDecorators(file) {
  const source = readFileSync(file, "utf8");
  if (!/\.[cm]?tsx?$/.test(file) || !source.includes("@")) return false;
  const tsconfigRaw = { compilerOptions: { experimentalDecorators: true } };
  const { code } = await transform(source, { loader: file.endsWith("x") ? "tsx" : "ts", tsconfigRaw });
  return code.includes("__decorateClass(");
}

/** @type {(config: Config, sources: string[], name: (file: string) => string) => Promise<string[]>} */
async function findIgnoredOptions({ options, references }, sources, name) {
  const problems = [];
  if (options.emitDecoratorMetadata && options.experimentalDecorators) {
    const isDecorated = await Promise.all(sources.map(hasDecorators));
    const source = sources.find((_, index) => isDecorated[index]);
    if (source) {
      problems.push(
        `the build cannot apply emitDecoratorMetadata to the decorators in ${name(source)}. ` +
          `Turn it off and pass the types to the decorators, or ${COMPILE_FIRST}`,
      );
    }
  }
  for (const { transform: transformer } of options.plugins ?? []) {
    if (transformer)
      problems.push(`the build does not run the transformer ${transformer}. Remove it, or ${COMPILE_FIRST}`);
  }
  if (options.reactNamespace && !options.jsxFactory && sources.some((source) => source.endsWith("x"))) {
    problems.push(`the build ignores reactNamespace. Set "jsxFactory": "${options.reactNamespace}.createElement"`);
  }
  for (const reference of references) {
    const referenced = readConfig(reference).options;
    const lost = [...APPLIED, "emitDecoratorMetadata"].filter((key) => key in referenced && !(key in options));
    if (lost.length === 0) continue;
    problems.push(
      `the build does not follow references, so it ignores ${lost.join(", ")} in ${name(reference)}. ` +
        'Set them here, or name that file in "extends"',
    );
  }
  return problems;
}

/** @type {(warning: Warning) => string[]} */
function explainWarning({ id, text, location }) {
  if (!location || location.file.includes("node_modules/")) return [];
  const place = `${location.file}:${location.line}`;
  if (id === "call-import-namespace" && /\.[cm]?tsx?$/.test(location.file)) {
    return [
      `${place}: the build always applies esModuleInterop, so \`import * as\` is not callable. Use a default import`,
    ];
  }
  // Every target that esbuild does not know is newer than ES2022, and means the same as its default.
  if (id !== "tsconfig.json" || text.startsWith("Unrecognized target")) return [];
  const remedy = text.startsWith("Cannot find base")
    ? "Correct the path, or add its package to package.json"
    : "Correct it";
  return [`${place}: ${text}, so the build ignores this setting. ${remedy}`];
}

/**
 * Throws if the build would ignore an option. Returns the files that it has read.
 * @type {(inputs: string[], warnings: Warning[], directory: string) => Promise<string[]>}
 */
export async function checkTsconfig(inputs, warnings, directory) {
  /** @type {Map<string, string[]>} */
  const sourcesByConfig = new Map();
  for (const input of inputs.filter((file) => /\.([cm]?ts|[jt]sx)$/.test(file) && !file.includes("/node_modules/"))) {
    const file = nearestConfig(dirname(input));
    if (file) sourcesByConfig.set(file, [...(sourcesByConfig.get(file) ?? []), input]);
  }
  const name = (/** @type {string} */ file) => relative(directory, file);
  // A tsconfig.json above a handler in plain JavaScript belongs to other code.
  const problems = sourcesByConfig.size > 0 ? warnings.flatMap(explainWarning) : [];
  const files = [];
  for (const [file, sources] of sourcesByConfig) {
    const config = readConfig(file);
    files.push(...config.files, ...config.references);
    for (const problem of await findIgnoredOptions(config, sources, name)) problems.push(`${name(file)}: ${problem}`);
  }
  if (problems.length > 0) throw new Error(problems.join("\n"));
  return files;
}
