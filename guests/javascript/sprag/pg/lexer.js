// Splits PostgreSQL's SQL into tokens and statements.

/**
 * @typedef {object} Token
 * @property {string} text In lower case, unless it is quoted.
 * @property {string | undefined} name The identifier that a word or a quoted name stands for.
 * @property {number} end
 */

const LETTER = String.raw`A-Za-z_\u0080-\uffff`;
const TOKEN = new RegExp(
  [
    String.raw`(\s+|--[^\r\n]*)`,
    String.raw`[eE]'[^'\\]*(?:(?:\\[^]|'')[^'\\]*)*'`,
    `([${LETTER}][${LETTER}0-9$]*)`,
    `(?:'[^']*')+`,
    `((?:"[^"]*")+)`,
    String.raw`(\$(?:[${LETTER}][${LETTER}0-9]*)?\$)[^]*?\4`,
    String.raw`\$?\d+|/\*|[^]`,
  ].join("|"),
  "y",
);

/**
 * Comments nest. Returns undefined if this one does not end.
 * @type {(text: string, start: number) => number | undefined}
 */
function findCommentEnd(text, start) {
  let depth = 1;
  for (const match of text.slice(start).matchAll(/\/\*|\*\//g)) {
    depth += match[0] === "/*" ? 1 : -1;
    if (depth === 0) return start + match.index + 2;
  }
  return undefined;
}

/** @type {(text: string) => Token[]} */
export function tokenize(text) {
  const tokens = [];
  let end = 0;
  while (end < text.length) {
    TOKEN.lastIndex = end;
    const match = /** @type {RegExpExecArray} */ (TOKEN.exec(text));
    end += match[0].length;
    const commentEnd = match[0] === "/*" ? findCommentEnd(text, end) : undefined;
    if (commentEnd !== undefined) {
      end = commentEnd;
    } else if (match[1] === undefined) {
      const word = match[2]?.toLowerCase();
      tokens.push({ text: word ?? match[0], name: word ?? match[3]?.slice(1, -1).replaceAll('""', '"'), end });
    }
  }
  return tokens;
}

/**
 * Returns at least one statement, which may be empty.
 * @type {(text: string) => string[]}
 */
export function splitStatements(text) {
  if (!text.includes(";")) return [text];
  const statements = [];
  let start = 0;
  let isEmpty = true;
  for (const token of tokenize(text)) {
    if (token.text === ";") {
      if (!isEmpty) statements.push(text.slice(start, token.end - 1));
      start = token.end;
    }
    isEmpty = token.text === ";";
  }
  if (!isEmpty || statements.length === 0) statements.push(text.slice(start));
  return statements;
}
