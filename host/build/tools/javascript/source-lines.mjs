// A table from the lines of a bundle to the author's files and lines, for the build and for stack traces in a handler.
// It is one string of fixed-width entries: an array for each line would add tens of megabytes to a large application.

/** @typedef {{ files: string[], lines: string }} SourceLines */

const RADIX = 36;
const FILE_DIGITS = 4;
const LINE_DIGITS = 5;
const WIDTH = FILE_DIGITS + LINE_DIGITS;

/** @type {(file: number, line: number) => string} */
export const encodeSource = (file, line) =>
  file.toString(RADIX).padStart(FILE_DIGITS) + line.toString(RADIX).padStart(LINE_DIGITS);

/** The entry of generated code and the prelude. */
export const NO_SOURCE = encodeSource(0, 0);

/**
 * For the runtime's javascript_stack.rs, which names the line of the project's own code at which a run was stopped.
 * @type {(table: SourceLines, libraryFile: RegExp) => string}
 */
export const encodeForHost = (table, libraryFile) =>
  JSON.stringify({ ...table, isOwn: table.files.map((file) => !libraryFile.test(file)) });

/** @type {(table: SourceLines, bundleLine: number) => string | undefined} As `file:line`. */
export function findSource({ files, lines }, bundleLine) {
  const entry = lines.slice((bundleLine - 1) * WIDTH, bundleLine * WIDTH);
  const line = parseInt(entry.slice(FILE_DIGITS), RADIX);
  return line ? `${files[parseInt(entry.slice(0, FILE_DIGITS), RADIX)]}:${line}` : undefined;
}
