//! Finds PostgreSQL statements that act outside the first schema of the search path.
//!
//! It reads only the text, so it prevents accidents but not SQL that is assembled to get past it.

use crate::{
    Dialect,
    lexer::{self, TokenKind},
};

const SERVER_OBJECTS: [&str; 7] = ["role", "user", "group", "database", "tablespace", "system", "subscription"];
const DATABASE_OBJECTS: [&str; 9] =
    ["schema", "extension", "default", "publication", "event", "cast", "language", "server", "foreign"];
/// Words after which a statement starts, also in PL/pgSQL.
const SEPARATORS: [&str; 5] = [";", "begin", "then", "else", "loop"];
/// Words and functions that take SQL or a name as a string.
const TAKE_CODE: [&str; 9] =
    ["execute", "as", "do", "format", "nextval", "setval", "set_config", "pg_get_serial_sequence", "to_regclass"];
const PRECEDE_TABLE: [&str; 7] = ["from", "join", "into", "update", "only", "using", "table"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Roles, databases and the server's settings.
    Server,
    /// Other schemas, and objects that belong to none, such as extensions.
    Database,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reach {
    pub scope: Scope,
    pub line: usize,
    /// The words that show it, such as `create extension`.
    pub words: String,
}

struct Word {
    /// In lower case, unless it was quoted.
    text: String,
    line: usize,
}

impl Reach {
    /// The first of the statements with the widest scope. `schemas` are the other schemas of the database.
    pub fn of(sql: &str, schemas: &[String]) -> Option<Self> {
        let mut words = Vec::new();
        collect_words(sql, 0, &mut words);
        let statements = words.split(|word| SEPARATORS.contains(&word.text.as_str()));
        statements.filter_map(|statement| Self::of_statement(statement, schemas)).min_by_key(|reach| reach.scope)
    }

    fn of_statement(statement: &[Word], schemas: &[String]) -> Option<Self> {
        let words: Vec<&str> = statement.iter().map(|word| word.text.as_str()).collect();
        let found = |scope, at: usize, words: String| Some(Self { scope, line: statement[at].line, words });
        let target = words.iter().position(|word| *word == "on").and_then(|at| words.get(at + 1));
        let scope = match words[..] {
            ["create" | "alter" | "drop", kind, ..] if SERVER_OBJECTS.contains(&kind) => Some(Scope::Server),
            ["create" | "alter" | "drop", kind, ..] if DATABASE_OBJECTS.contains(&kind) => Some(Scope::Database),
            ["drop" | "reassign", "owned", ..] => Some(Scope::Server),
            // These change the search path.
            ["reset" | "discard", "all"] | ["set", "schema"] | ["set", "local" | "session", "schema"] => {
                Some(Scope::Database)
            }
            ["grant" | "revoke", _, ..] if target.is_none() => Some(Scope::Server),
            ["grant" | "revoke" | "comment", _, ..] => {
                matches!(target, Some(&("database" | "role" | "tablespace"))).then_some(Scope::Server)
            }
            _ => None,
        };
        if let Some(scope) = scope {
            return found(scope, 0, words[..2].join(" "));
        }
        // In a query, `orders.id` is a column even if there is a schema `orders`.
        let is_query = matches!(words.first(), Some(&("select" | "insert" | "update" | "delete" | "merge" | "with")));
        (0..words.len()).find_map(|at| match words[at..] {
            ["search_path", ..] => found(Scope::Database, at, "search_path".to_owned()),
            // Dynamic SQL can name any schema. Triggers and privileges use the same word.
            ["execute", ..] if !["create", "grant", "revoke"].contains(&words[0]) => {
                found(Scope::Database, at, "execute".to_owned())
            }
            [word @ ("set" | "in" | "on"), "schema", next, ..] if !["=", "."].contains(&next) => {
                found(Scope::Database, at, format!("{word} schema"))
            }
            [schema, ".", name, ref rest @ ..] if schemas.iter().any(|known| known == schema) => {
                let is_table = at > 0 && PRECEDE_TABLE.contains(&words[at - 1]);
                let is_column = is_query && schema != "public" && !is_table && rest.first() != Some(&"(");
                found(Scope::Database, at, format!("{schema}.{name}")).filter(|_| !is_column)
            }
            _ => None,
        })
    }
}

/// Includes the code in function bodies and dynamic SQL, but no other strings and no comments.
fn collect_words(sql: &str, earlier_lines: usize, words: &mut Vec<Word>) {
    for token in lexer::tokenize(sql, Dialect::Postgres, false).iter().filter(|token| token.is_code()) {
        let line = earlier_lines + token.line;
        let text = match token.kind {
            TokenKind::QuotedName => token.text.trim_matches('"').replace("\"\"", "\""),
            TokenKind::Literal => {
                let previous = words.iter().rev().find(|word| word.text != "(");
                let takes_code = previous.is_some_and(|word| TAKE_CODE.contains(&word.text.as_str()));
                let code = match token.text.strip_prefix('$').and_then(|rest| rest.split_once('$')) {
                    Some((tag, body)) => Some(body.trim_end_matches(&format!("${tag}$")).to_owned()),
                    None => token.text.split_once('\'').filter(|_| takes_code).map(|(_, rest)| unquote(rest)),
                };
                let Some(code) = code else { continue };
                words.push(Word { text: ";".to_owned(), line });
                collect_words(&code, line - 1, words);
                ";".to_owned()
            }
            _ => token.text.to_lowercase(),
        };
        words.push(Word { text, line });
    }
}

fn unquote(rest: &str) -> String {
    rest.strip_suffix('\'').unwrap_or(rest).replace("''", "'")
}

#[cfg(test)]
mod tests {
    use super::{Scope::*, *};

    #[test]
    fn finds_statements_that_leave_the_schema() {
        for (sql, expected) in [
            ("CREATE TABLE t (role text, schema text); ALTER TABLE t DROP role; UPDATE t SET schema = 'x'", None),
            ("INSERT INTO t VALUES ('create user', 'a@public.example') -- public.t", None),
            ("SELECT orders.id, pg_catalog.now() FROM orders; GRANT SELECT ON t TO PUBLIC", None),
            ("\nCREATE TABLE \"public\".\"T\" ()", Some((Database, 2, "public.T"))),
            ("DROP TABLE IF EXISTS Orders . t", Some((Database, 1, "orders.t"))),
            ("DELETE FROM orders.t", Some((Database, 1, "orders.t"))),
            ("SELECT orders.purge()", Some((Database, 1, "orders.purge"))),
            ("SELECT nextval('public.ids')", Some((Database, 1, "public.ids"))),
            ("CREATE EXTENSION IF NOT EXISTS pgcrypto", Some((Database, 1, "create extension"))),
            ("SELECT setval(pg_get_serial_sequence('public.t', 'id'), 1)", Some((Database, 1, "public.t"))),
            ("SET SCHEMA 'public'; DROP TABLE t", Some((Database, 1, "set schema"))),
            ("RESET ALL; DROP TABLE t", Some((Database, 1, "reset all"))),
            ("DO $$ BEGIN EXECUTE format('DROP TABLE %I.t', s); END $$", Some((Database, 1, "execute"))),
            ("CREATE TRIGGER a AFTER INSERT ON t EXECUTE FUNCTION f()", None),
            ("ALTER TABLE t SET SCHEMA other", Some((Database, 1, "set schema"))),
            ("SELECT set_config('search_path', '', false)", Some((Database, 1, "search_path"))),
            ("DO $x$\nBEGIN\nEXECUTE 'DROP ROLE r'; END $x$", Some((Server, 3, "drop role"))),
            (
                "CREATE SCHEMA s;\nDO $$ BEGIN IF true THEN CREATE ROLE r; END IF; END $$",
                Some((Server, 2, "create role")),
            ),
            ("GRANT r TO s", Some((Server, 1, "grant r"))),
            ("REVOKE ALL ON DATABASE d FROM r", Some((Server, 1, "revoke all"))),
        ] {
            let found = Reach::of(sql, &["public".to_owned(), "orders".to_owned()]);
            assert_eq!(found.as_ref().map(|it| (it.scope, it.line, it.words.as_str())), expected, "{sql}");
        }
    }
}
