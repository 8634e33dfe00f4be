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

/** The edition in the package.json that is nearest to the test's file. */
export function findEdition() {
  edition ??= editionIn(process.argv[1] ? dirname(resolve(process.argv[1])) : process.cwd());
  return edition;
}
