// What a statement's text shows about its effects. Most statements need only their first word, so the rest is lazy.

import { tokenize } from "./lexer.js";

/** @import { Token } from "./lexer.js" */

/**
 * @typedef {object} Effects
 * @property {string[]} targets The tables of INSERT, UPDATE, DELETE and MERGE.
 * @property {string[]} functions The unknown functions that it calls, which may do anything.
 */

const wordSet = (/** @type {string} */ words) => new Set(words.split(/\s+/));

const FIRST_WORD = /^\s*([a-z]+)(?:\s|$)/i;
const WRITES = wordSet("insert update delete merge");
const QUERIES = wordSet("select values table");
const READS = wordSet("SELECT SHOW SET LOCK");
/** Keywords that can precede a parenthesis, and common functions that do not write. */
const HARMLESS = wordSet(`select from join lateral on using where and or not in any all some exists as by over filter
  group having case when then else between like ilike distinct union intersect except values limit offset materialized
  array row cast coalesce nullif greatest least count sum min max avg bool_and bool_or array_agg string_agg row_number
  rank dense_rank lag lead abs round floor ceil lower upper length trim substring concat replace position now extract
  date_trunc date_part to_char unnest cardinality array_length generate_series to_json to_jsonb row_to_json json_agg
  jsonb_agg json_build_array jsonb_build_array json_build_object jsonb_build_object current_setting set_config
  conflict set returning gen_random_uuid hashtext pg_advisory_xact_lock`);

/**
 * The index of the last part of the table's name, if the token at `index` starts a write.
 * @type {(tokens: Token[], index: number) => number | undefined}
 */
function findTarget(tokens, index) {
  if (!WRITES.has(tokens[index].text)) return undefined;
  if (["for", "key", "do", "then", "as", "."].includes(tokens[index - 1]?.text)) return undefined;
  let target = index + 1;
  while (["into", "from", "only"].includes(tokens[target]?.text)) target++;
  while (tokens[target + 1]?.text === ".") target += 2;
  return target;
}

/** @type {(tokens: Token[]) => Effects} */
function findEffects(tokens) {
  const targets = [];
  const functions = [];
  let target;
  for (const [index, { name }] of tokens.entries()) {
    if (name === undefined) continue;
    const isCall = tokens[index + 1]?.text === "(" && !["as", ":"].includes(tokens[index - 1]?.text);
    if (index === target) targets.push(name);
    else if (isCall && !HARMLESS.has(name)) functions.push(name);
    else target = findTarget(tokens, index) ?? target;
  }
  return { targets, functions };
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
    return !READS.has(this.command) || this.effects.targets.length > 0 || this.effects.functions.length > 0;
  }

  /** For errors. It has no values, which could be secret. */
  get summary() {
    const name = this.effects.targets[0] ?? this.effects.functions[0];
    return name ? `${this.command} ${name}` : this.command;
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
}
