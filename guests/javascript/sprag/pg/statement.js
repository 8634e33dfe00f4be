// What a statement's text shows about its effects. Most statements need only their first word, so the rest is lazy.

import { sqlError } from "./host.js";
import { tokenize } from "./lexer.js";

/** @import { Parameter } from "./host.js" */
/** @import { Token } from "./lexer.js" */

/**
 * @typedef {object} Effects
 * @property {boolean} modifies Whether it contains INSERT, UPDATE, DELETE or MERGE.
 * @property {boolean} isOpaque Whether it is a query that calls an unknown function, which may do anything.
 * @property {boolean} locks Whether it takes an advisory lock, or locks existing rows.
 * @property {boolean} probesLocks Whether its result depends on the locks of other transactions.
 * @property {string[]} tables All advisory locks count as one table.
 */

const wordSet = (/** @type {string} */ words) => new Set(words.split(/\s+/));

const FIRST_WORD = /^\s*([a-z]+)\s/i;
const SET_CONFIG = /set_config/i;
const WRITES = wordSet("insert update delete merge");
const QUERIES = wordSet("select values table");
const BEFORE_TABLE = wordSet("from join update into using only");
const ADVISORY_LOCK = /^pg_(try_)?advisory_/;
/** Keywords that can precede a parenthesis, and common functions that neither write nor lock. */
const HARMLESS = wordSet(`select from join lateral on using where and or not in any all some exists as by over filter
  group having case when then else between like ilike distinct union intersect except values limit offset materialized
  array row cast coalesce nullif greatest least count sum min max avg bool_and bool_or array_agg string_agg row_number
  rank dense_rank lag lead abs round floor ceil lower upper length trim substring concat replace position now extract
  date_trunc date_part to_char unnest cardinality array_length generate_series to_json to_jsonb row_to_json json_agg
  jsonb_agg json_build_array jsonb_build_array json_build_object jsonb_build_object current_setting set_config`);

/** @type {(tokens: Token[], index: number) => string} The last part of the qualified name that starts here. */
function unqualifiedName(tokens, index) {
  return tokens[index + 1]?.text === "." ? unqualifiedName(tokens, index + 2) : (tokens[index].name ?? "");
}

/** @type {(tokens: Token[]) => Effects} */
function findEffects(tokens) {
  /** @type {Effects} */
  const effects = { modifies: false, isOpaque: false, locks: false, probesLocks: false, tables: [] };
  let isInTableList = false;
  for (const [index, { text, name }] of tokens.entries()) {
    if (name === undefined) continue;
    const previous = tokens[index - 1]?.text;
    const isLockClause = ["for", "key"].includes(previous) && ["update", "share"].includes(text);
    effects.modifies ||= WRITES.has(text) && !isLockClause;
    effects.locks ||= isLockClause || ["update", "delete", "merge", "conflict"].includes(text);
    effects.probesLocks ||= text === "nowait" || previous === "skip" || name.startsWith("pg_try_");
    if (["from", "select", "where", "by", "returning"].includes(text)) isInTableList = text === "from";
    if (ADVISORY_LOCK.test(name)) {
      effects.locks = true;
      effects.tables.push("pg_locks");
      continue;
    }
    const isTable = BEFORE_TABLE.has(previous) || (isInTableList && previous === ",");
    if (isTable && text !== "set") effects.tables.push(unqualifiedName(tokens, index));
    const isCall = tokens[index + 1]?.text === "(" && !["as", ":"].includes(previous);
    effects.isOpaque ||= isCall && !HARMLESS.has(name);
  }
  effects.isOpaque &&= !effects.modifies;
  return effects;
}

export class Statement {
  /** @type {Token[] | undefined} */
  #tokens;
  /** @type {Effects | undefined} */
  #effects;

  /** @param {string} text */
  constructor(text) {
    this.text = text;
    /** Undefined if the statement is empty. */
    this.keyword = FIRST_WORD.exec(text)?.[1].toLowerCase() ?? this.tokens.at(0)?.text;
  }

  /** @returns {Token[]} */
  get tokens() {
    if (this.#tokens) return this.#tokens;
    this.#tokens = tokenize(this.text);
    while (this.#tokens.at(-1)?.text === ";") this.#tokens.pop();
    return this.#tokens;
  }

  get effects() {
    return (this.#effects ??= findEffects(this.tokens));
  }

  get mayWrite() {
    return this.effects.modifies || this.effects.isOpaque;
  }

  /** The name in PostgreSQL's command tag. */
  get command() {
    let word = this.keyword ?? "";
    if (word === "with") {
      let depth = 0;
      const main = this.tokens.find(({ text }) => {
        depth += Number(text === "(") - Number(text === ")");
        return depth === 0 && (WRITES.has(text) || QUERIES.has(text));
      });
      word = main?.text ?? "select";
    }
    return word === "(" || QUERIES.has(word) ? "SELECT" : word.toUpperCase();
  }

  /**
   * Whether, on separate connections, this statement might wait for a lock that the earlier one took.
   * @param {Statement} earlier
   */
  mayWaitFor(earlier) {
    const wanted = this.effects;
    if (!wanted.locks && !wanted.isOpaque) return false;
    const held = earlier.effects;
    // Only an upsert waits for a row that is being inserted.
    if (!held.locks && !held.isOpaque && !(held.modifies && this.command === "INSERT")) return false;
    return wanted.isOpaque || held.isOpaque || wanted.tables.some((table) => held.tables.includes(table));
  }

  /**
   * The names of the settings that it changes.
   * @type {(parameters: Parameter[]) => string[]}
   */
  findSettings(parameters) {
    if (this.keyword === "set") {
      if (this.tokens[3]?.text === "zone") return ["timezone"];
      const end = this.tokens.findIndex(({ text }) => text === "=" || text === "to");
      if (this.tokens[1]?.text !== "local" || end < 0) return [];
      const parts = this.tokens.slice(2, end).map(({ name, text }) => name ?? text);
      return [parts.join("").toLowerCase()];
    }
    if (!SET_CONFIG.test(this.text)) return [];
    return this.tokens.flatMap(({ name }, index, tokens) => {
      if (name !== "set_config" || tokens[index + 1]?.text !== "(") return [];
      const [, literal, number] = /^'(.*)'$|^\$(\d+)$/.exec(tokens[index + 2]?.text) ?? [];
      const setting = literal ?? parameters[Number(number) - 1]?.value;
      if (setting === undefined) throw sqlError("0A000", "the name in set_config must be a string or a parameter");
      return [setting.toLowerCase()];
    });
  }
}
