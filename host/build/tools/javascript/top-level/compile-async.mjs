// Compiles the async functions of a bundle that has top-level `await`, because a workflow must see what they await.
// esbuild refuses that combination, so another operator of the same length and precedence hides each top-level `await`.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { transform } from "esbuild";

const PLACEHOLDER = "~+~-~";
const OPTIONS = { target: "es2023", supported: { "async-await": false }, logLevel: "silent" };

/** @type {(code: string) => Promise<{ line: number, column: number }[]>} Columns count bytes. */
async function findTopLevelAwaits(code) {
  try {
    await transform(code, OPTIONS);
    return [];
  } catch (failure) {
    const { errors } = /** @type {{ errors?: { text: string, location: any }[] }} */ (failure);
    if (!errors?.every(({ text }) => text.startsWith("Top-level await"))) throw failure;
    return errors.map(({ location }) => location);
  }
}

/**
 * Returns the new code and source map, or undefined if an `await` cannot be hidden, as in a top-level `for await`.
 * @type {(code: string, map: string) => Promise<{ code: string, map: string } | undefined>}
 */
export async function compileAsyncFunctions(code, map) {
  if (code.includes(PLACEHOLDER)) return undefined;
  const lines = code.split("\n").map((line) => Buffer.from(line));
  for (const { line, column } of await findTopLevelAwaits(code)) {
    if (/\bfor $/.test(lines[line - 1].toString("utf8", 0, column))) return undefined;
    lines[line - 1].write(PLACEHOLDER, column);
  }
  const mapComment = `//# sourceMappingURL=data:application/json;base64,${Buffer.from(map).toString("base64")}`;
  const result = await transform([...lines, mapComment].join("\n"), { ...OPTIONS, sourcemap: "external" });
  return { code: result.code.replaceAll(PLACEHOLDER, "await "), map: result.map };
}
