// Finds the settings that a statement changes.

import { readFunctionSources } from "./catalog.js";
import { refuse } from "./host.js";
import { tokenize } from "./lexer.js";

/** @import { Schema } from "./catalog.js" */
/** @import { Parameter } from "./host.js" */
/** @import { Token } from "./lexer.js" */
/** @import { Statement } from "./statement.js" */

/**
 * @typedef {object} Assignment
 * @property {string} name
 * @property {boolean} isLocal
 * @property {boolean} [isUncertain] A function that the statement calls may make it.
 */

const SET_CONFIG = /set_config/i;
/** Spares other statements from being tokenised. */
const FUNCTION_CALL = /[\w"]\s*\(/;
const ALIASES = new Map(Object.entries({ time: "timezone", schema: "search_path", names: "client_encoding" }));

/** @type {(text: string | undefined) => boolean} */
export const isTrue = (text) => text !== undefined && /^(t|true|y|yes|on|1)$/i.test(text);

/** @type {(token: Token) => string} */
const unquote = ({ name, text }) => name ?? text.replace(/^'([^]*)'$/, "$1");

/**
 * Parses SET or RESET. The value is undefined for the default. It is exact only if it is one simple word or string.
 * @type {(statement: Statement) => Assignment & { value: string | undefined }}
 */
export function parseSet({ keyword, tokens }) {
  const hasScope = ["local", "session"].includes(tokens[1]?.text) && tokens[2]?.text !== ".";
  const start = hasScope ? 2 : 1;
  let end = start + 1;
  while (tokens[end]?.text === ".") end += 2;
  const name = tokens.slice(start, end).map(unquote).join("").toLowerCase();
  const rest = tokens.slice(["=", "to", "zone"].includes(tokens[end]?.text) ? end + 1 : end);
  const isDefault = keyword === "reset" || (rest.length === 1 && rest[0].text === "default");
  const value = isDefault ? undefined : rest.map(unquote).join("");
  return { name: ALIASES.get(name) ?? name, isLocal: hasScope && tokens[1].text === "local", value };
}

/**
 * The first token of each argument of the call whose parenthesis is at `open`.
 * @type {(tokens: Token[], open: number) => (Token | undefined)[]}
 */
function findArguments(tokens, open) {
  const starts = [tokens[open + 1]];
  let depth = 0;
  for (let index = open + 1; index < tokens.length && depth >= 0; index++) {
    const { text } = tokens[index];
    if (text === "(" || text === "[") depth++;
    else if (text === ")" || text === "]") depth--;
    else if (text === "," && depth === 0) starts.push(tokens[index + 1]);
  }
  return starts;
}

/** @type {(tokens: Token[], parameters: Parameter[]) => { name?: string, isLocal?: boolean }[]} */
function findSetConfigCalls(tokens, parameters) {
  /** @type {(token: Token | undefined) => string | undefined} */
  const evaluate = (token) => {
    if (token && /^\$\d+$/.test(token.text)) {
      const value = parameters[Number(token.text.slice(1)) - 1]?.value;
      return value?.tag === "text" ? value.val : undefined;
    }
    return token && /^('|true$|false$)/.test(token.text) ? unquote(token) : undefined;
  };
  return tokens.flatMap((token, index) => {
    if (token.name !== "set_config" || tokens[index + 1]?.text !== "(") return [];
    const [name, , isLocal] = findArguments(tokens, index + 1).map(evaluate);
    return [{ name: name?.toLowerCase(), isLocal: isLocal === undefined ? undefined : isTrue(isLocal) }];
  });
}

/** @type {(call: { name?: string, isLocal?: boolean }) => Assignment} */
function requireConstants({ name, isLocal }) {
  if (name !== undefined && isLocal !== undefined) return { name, isLocal };
  throw refuse("in a handler, set_config's first and last arguments must be literals or parameters");
}

/**
 * The database does not show how long a value lasts, so only the function's source can.
 * @type {(source: string) => (string | undefined)[]}
 */
function findSessionSettings(source) {
  const calls = findSetConfigCalls(tokenize(source), []).filter(({ isLocal }) => isLocal === false);
  const statements = [...source.toLowerCase().matchAll(/\bset\s+(?:session\s+)?"?([\w.]+)/g)];
  return [...calls.map(({ name }) => name), ...statements.map(([, name]) => name)];
}

/** @type {(statement: Statement, parameters: Parameter[], schema: Schema) => Assignment[]} */
export function findAssignments(statement, parameters, { setters, settingNames }) {
  if (statement.keyword === "set") return [parseSet(statement)].filter(({ name }) => name !== "constraints");
  const direct = SET_CONFIG.test(statement.text)
    ? findSetConfigCalls(statement.tokens, parameters).map(requireConstants)
    : [];
  if (!setters || !FUNCTION_CALL.test(statement.text)) return direct;
  const { functions } = statement.effects;
  if (functions.length === 0) return direct;
  const sources = functions.filter((name) => setters.includes(name)).flatMap(readFunctionSources);
  const lasting = sources.flatMap(findSessionSettings);
  const indirect = (settingNames ?? []).filter((name) => !direct.some((other) => other.name === name));
  return [...indirect.map((name) => ({ name, isLocal: !lasting.includes(name), isUncertain: true })), ...direct];
}
