// Finds the edition of the project under test, as `sprag build` does.

import { existsSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";

/** @type {(directory: string) => number} */
function editionIn(directory) {
  const file = join(directory, "package.json");
  if (existsSync(file)) return Number(JSON.parse(readFileSync(file, "utf8").trim()).sprag?.edition ?? 2026);
  return dirname(directory) === directory ? 2026 : editionIn(dirname(directory));
}

/** @type {number | undefined} */
let edition;

/** The edition of the test's file. A runner such as Vitest hides that file, so its working directory counts. */
export function findEdition() {
  const program = process.argv[1] ? resolve(process.argv[1]) : undefined;
  edition ??= editionIn(program && !program.includes("/node_modules/") ? dirname(program) : process.cwd());
  return edition;
}
