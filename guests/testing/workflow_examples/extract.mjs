// Writes each workflow example of the README and the manual to a file: node extract.mjs DIRECTORY
//
// A file is named after its page and its heading, such as `typescript/handlers-workflows.steps.2`. Each language's test
// fails if its directory has a file that its table does not list.

import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const HEADING_OR_BLOCK = /^#+ (?<heading>[^\n]+)|^(?<indent> *)```(?<fence>[^\n]*)\n(?<code>.*?)^\k<indent>```/gms;
const WORKFLOW_CODE = /\bw\s*\.(step|sleep|receive|call|scope|wait)\b|\.step\b|(?<!\.)\bworkflow\(|Workflow::new/;
const NOT_CODE = ["console", "text"];
/** @type {Record<string, string>} */
const LANGUAGES = {
  javascript: "typescript",
  js: "typescript",
  python: "python",
  rust: "rust",
  ts: "typescript",
  typescript: "typescript",
};

/**
 * `include!` takes items or one expression, and a crate can export only one handler.
 * @param {string} code
 */
function toIncludable(code) {
  return code.startsWith("use ") ? code.replace(/^sprag_handler::export!.*\n/m, "") : `{\n${code}}\n`;
}

/** @type {(page: string, directory: string) => void} */
function extract(page, directory) {
  const pageName = page.replace(/^docs\/|\.md$/g, "").replaceAll("/", "-");
  /** @type {Map<string, number>} */
  const counts = new Map();
  let section = pageName;
  for (const match of readFileSync(join(ROOT, page), "utf8").matchAll(HEADING_OR_BLOCK)) {
    const { heading, indent, fence, code } = match.groups ?? {};
    if (heading) section = `${pageName}.${heading.toLowerCase().replace(/\W+/g, "-")}`;
    if (heading || NOT_CODE.includes(fence) || !WORKFLOW_CODE.test(code)) continue;
    const language = LANGUAGES[fence];
    if (!language) throw new Error(`${section} has a workflow example in "${fence}", which no test runs`);
    const number = (counts.get(section) ?? 0) + 1;
    counts.set(section, number);
    const source = code.replace(new RegExp(`^${indent}`, "gm"), "");
    mkdirSync(join(directory, language), { recursive: true });
    const file = join(directory, language, number === 1 ? section : `${section}.${number}`);
    writeFileSync(file, language === "rust" ? toIncludable(source) : source);
  }
}

const manual = readdirSync(join(ROOT, "docs"), { recursive: true, encoding: "utf8" })
  .filter((path) => path.endsWith(".md") && !path.startsWith("internals/"))
  .map((path) => `docs/${path}`);
for (const page of ["README.md", ...manual]) extract(page, process.argv[2]);
