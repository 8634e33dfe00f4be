// Parses the statements that control a transaction.

import { refuse } from "./host.js";

/** @import { Statement } from "./statement.js" */

/**
 * @typedef {object} Control
 * @property {"begin" | "set" | "set default" | "commit" | "rollback" | "savepoint" | "release" | "rollback to"} action
 * @property {string} argument The transaction's modes, or the savepoint's name.
 */

const LEVEL = "isolation level (?:serializable|repeatable read|read (?:un)?committed)";
const MODES = `((?:(?: ,)? (?:${LEVEL}|read only|read write|(?:not )?deferrable))*)`;
const NOISE = "(?: work| transaction)?";
const NAME = `(?:[^ ]+|(?:"[^"]*")+)`;
const KEYWORDS = new Set(["begin", "start", "set", "commit", "end", "rollback", "abort", "savepoint", "release"]);

/** @type {[Control["action"], RegExp][]} */
const FORMS = [
  ["begin", new RegExp(`^(?:begin${NOISE}|start transaction)${MODES}$`)],
  ["commit", new RegExp(`^(?:commit|end)${NOISE}(?: and no chain)?$`)],
  ["rollback", new RegExp(`^(?:rollback|abort)${NOISE}(?: and no chain)?$`)],
  ["savepoint", new RegExp(`^savepoint ${NAME}$`)],
  ["release", new RegExp(`^release(?: savepoint)? ${NAME}$`)],
  ["rollback to", new RegExp(`^rollback${NOISE} to(?: savepoint)? ${NAME}$`)],
  ["set", new RegExp(`^set transaction${MODES}$`)],
  ["set default", new RegExp(`^set session characteristics as transaction${MODES}$`)],
];

/**
 * Undefined for any other statement, including forms such as COMMIT PREPARED, which the host refuses.
 * @type {(statement: Statement) => Control | undefined}
 */
export function parseControl(statement) {
  const { keyword = "" } = statement;
  if (!KEYWORDS.has(keyword)) return undefined;
  // Most transactions use only these, which need no lexer.
  const isBare = statement.text.length === keyword.length;
  if (isBare && (keyword === "begin" || keyword === "commit")) return { action: keyword, argument: "" };
  const { tokens } = statement;
  const words = tokens.map(({ text }) => text).join(" ");
  for (const [action, pattern] of FORMS) {
    const match = pattern.exec(words);
    const argument = match ? (match[1] ?? tokens.at(-1)?.name) : undefined;
    if (argument !== undefined) return { action, argument };
  }
  return undefined;
}

/**
 * Returns whether the modes make a transaction read-only, or undefined if they leave that unchanged.
 * @type {(modes: string) => boolean | undefined}
 */
export function checkModes(modes) {
  if (modes === "") return undefined;
  const level = /serializable|repeatable read/.exec(modes)?.[0];
  if (level) {
    const advice = "remove the option, and lock rows with FOR UPDATE or use an advisory lock";
    throw refuse(`a handler's transaction cannot change its isolation level to ${level}; ${advice}`);
  }
  const access = modes.match(/read (only|write)/g)?.at(-1);
  return access === undefined ? undefined : access === "read only";
}
