// Finds esbuild, the bundler of `sprag build`, or downloads it once.

import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { homedir } from "node:os";
import { join, resolve } from "node:path";

const VERSION = "0.28.2";

/** @type {(directory: string) => void} */
function install(directory) {
  mkdirSync(join(directory, ".."), { recursive: true });
  // Test files run concurrently, and none may see a partial installation.
  const temporary = mkdtempSync(`${directory}-`);
  try {
    const options = ["--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", temporary];
    execFileSync("npm", ["install", ...options, `esbuild@${VERSION}`], { cwd: temporary, stdio: "pipe" });
    renameSync(temporary, directory);
  } catch (cause) {
    if (existsSync(directory)) return;
    const advice = `add esbuild@${VERSION} to the project's devDependencies`;
    throw new Error(`cannot download esbuild, which resolves the handler's imports; ${advice}`, { cause });
  } finally {
    rmSync(temporary, { recursive: true, force: true });
  }
}

/**
 * Prefers a copy that is already there: the project's, or that of tsx if it runs the tests.
 * @type {(project: string, nodeOptions: string[]) => any}
 */
export function loadEsbuild(project, nodeOptions) {
  const tsx = nodeOptions.filter((option) => /^(file:)?\/.*\/tsx\/dist\//.test(option));
  for (const file of [join(project, "package.json"), ...tsx]) {
    const require = createRequire(file);
    try {
      if (require("esbuild/package.json").version === VERSION) return require("esbuild");
    } catch (error) {
      if (/** @type {NodeJS.ErrnoException} */ (error).code !== "MODULE_NOT_FOUND") throw error;
    }
  }
  const { SPRAG_TOOLS, XDG_CACHE_HOME } = process.env;
  const tools = SPRAG_TOOLS || join(XDG_CACHE_HOME || join(homedir(), ".cache"), "sprag/tools");
  const directory = resolve(tools, `esbuild-${VERSION}`);
  if (!existsSync(directory)) install(directory);
  return createRequire(join(directory, "package.json"))("esbuild");
}
