//! Refuses statements that could leave the handlers' role, end the transaction, or affect the connection's next user.
//!
//! The server enforces the role's privileges, but lets a session give up its role in many ways. Statements must
//! therefore begin with one of a few keywords, and functions that execute text are refused by name.

use std::{borrow::Cow, collections::BTreeSet};

use sprag_core::sql::Value;

use super::{
    advisory_locks,
    lexer::{Token, tokenize},
    settings, system_names,
};

const BEGINNINGS: [&str; 9] = ["select", "insert", "update", "delete", "merge", "with", "values", "table", "show"];
/// These can take locks or have other effects without writing a row.
const COMMANDS: [&str; 8] = ["call", "explain", "lock", "notify", "refresh", "reset", "set", "truncate"];
/// The statements that `EXPLAIN ANALYZE` could execute, and that handlers may not.
const UNEXPLAINABLE: [&str; 3] = ["create", "declare", "execute"];

/// What a statement's first keyword says about it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Verb {
    /// The server can plan it without executing it.
    #[default]
    Planned,
    Show,
    /// It takes a lock, changes a setting or notifies.
    Command,
    WritingCommand,
}

/// An allowed statement, and the conditions for executing it.
#[derive(Default)]
pub(crate) struct Checked<'a> {
    /// The text to send. It differs from the handler's only if it takes advisory locks.
    pub(super) text: Cow<'a, str>,
    pub(super) takes_advisory_locks: bool,
    pub(super) settings: BTreeSet<String>,
    pub(super) is_reset_all: bool,
    /// The indexes of parameters that must have the type `text`.
    pub(super) text_parameters: Vec<usize>,
    /// Restricted names that the server must confirm as the user's own.
    pub(super) unknown_names: BTreeSet<String>,
    pub(super) notifies: bool,
    pub(super) verb: Verb,
    /// Of the handler's own text.
    pub(super) tokens: Vec<Token<'a>>,
}

impl Checked<'_> {
    /// Where the handler's text begins, after any semicolon or comment.
    pub(super) fn start(&self) -> usize {
        self.tokens.iter().find(|token| !token.is(';')).map_or(0, |token| token.span.start)
    }

    /// Where it ends, before any semicolon or comment.
    pub(super) fn end(&self) -> usize {
        self.tokens.iter().rfind(|token| !token.is(';')).map_or(0, |token| token.span.end)
    }
}

/// The server rejects text with several statements. Savepoint statements are not passed here.
pub(super) fn check<'a>(text: &'a str, parameters: &[Value]) -> Result<Checked<'a>, String> {
    let tokens = tokenize(text)?;
    let mut checked = check_beginning(&tokens)?;
    let mut edits = Vec::new();
    let may_update = tokens.iter().any(|token| token.is_word("update") || token.is_word("lock"));
    for (position, token) in tokens.iter().enumerate() {
        let Some(name) = token.name() else { continue };
        let is_called = tokens.get(position + 1).is_some_and(|next| next.is('('));
        match name {
            "set_config" => {
                let setting = settings::check_set_config(&tokens, position, parameters, &mut checked.text_parameters)?;
                checked.settings.insert(setting);
            }
            "pg_notify" => checked.notifies = true,
            // Updating this view changes settings, and every role may lock it.
            "pg_settings" if may_update => return Err(system_names::refusal(name)),
            "pg_settings" => {}
            _ if advisory_locks::FUNCTIONS.contains(&name) => {
                edits.extend(advisory_locks::check_call(&tokens, position, name)?);
            }
            _ if system_names::is_restricted(name) => {
                if is_called && !is_insert_target(&tokens[..position]) {
                    return Err(system_names::refusal(name));
                }
                checked.unknown_names.insert(name.to_owned());
            }
            _ => {}
        }
    }
    checked.takes_advisory_locks = !edits.is_empty();
    checked.text = advisory_locks::apply(text, edits);
    checked.tokens = tokens;
    Ok(checked)
}

fn check_beginning(tokens: &[Token<'_>]) -> Result<Checked<'static>, String> {
    let first = tokens.iter().position(|token| token.name().is_some()).ok_or("the statement is empty")?;
    let keyword = &tokens[first];
    let rest = &tokens[first + 1..];
    let is_among = |token: &Token<'_>, words: &[&str]| words.iter().any(|word| token.is_word(word));
    if is_among(keyword, &BEGINNINGS) {
        let verb = if keyword.is_word("show") { Verb::Show } else { Verb::Planned };
        return Ok(Checked { verb, ..Checked::default() });
    }
    if !is_among(keyword, &COMMANDS) {
        return Err(format!(
            "a handler's statement must begin with {}, or be one savepoint statement; this one begins with {:?}",
            [&BEGINNINGS[..], &COMMANDS].concat().join(", ").to_uppercase(),
            keyword.name().unwrap_or_default()
        ));
    }
    let may_write = is_among(keyword, &["call", "explain", "refresh", "truncate"]);
    let mut checked =
        Checked { verb: if may_write { Verb::WritingCommand } else { Verb::Command }, ..Checked::default() };
    match (keyword.name(), rest) {
        (Some("reset"), [all, end @ ..]) if all.is_word("all") && end.iter().all(|token| token.is(';')) => {
            checked.is_reset_all = true;
        }
        (Some("set" | "reset"), _) => checked.settings.extend(settings::check_set(rest)?),
        (Some("notify"), _) => checked.notifies = true,
        (Some("explain"), _) if rest.iter().any(|token| is_among(token, &UNEXPLAINABLE)) => {
            return Err("EXPLAIN of CREATE, DECLARE or EXECUTE is not allowed in handlers".to_owned());
        }
        _ => {}
    }
    Ok(checked)
}

fn is_insert_target(preceding: &[Token<'_>]) -> bool {
    match preceding {
        [.., into, _schema, dot] if dot.is('.') => into.is_word("into"),
        _ => preceding.last().is_some_and(|token| token.is_word("into")),
    }
}

#[cfg(test)]
mod tests {
    fn check(text: &str) -> Result<(), String> {
        super::check(text, &[]).map(drop)
    }

    /// The host appends locking clauses there, which must not land in a comment.
    #[test]
    fn a_statement_ends_at_its_last_token() {
        for body in ["SELECT 1", "SELECT E'a'", "SELECT E'a'\n'b'", "SELECT $$a$$"] {
            let text = format!("/* a */; {body} -- b\n; -- c");
            let checked = super::check(&text, &[]).unwrap();
            assert_eq!(&text[checked.start()..checked.end()], body);
        }
    }

    #[test]
    fn what_reads_or_changes_rows_may_pass() {
        for text in [
            "SELECT 1",
            "  -- a note\n /* and /* another */ one */ insert INTO t VALUES ($1, 'set_config', $$ RESET ROLE $$, E'it\\'s set_config')",
            "WITH x AS (UPDATE t SET a = 1 RETURNING *) SELECT * FROM x",
            "SELECT pg_catalog.pg_typeof(a), pg_notify('x', 'y') FROM t",
            "SELECT \"Name\" FROM \"set_configuration\"",
            "SELECT $tag$ set_config $tag$ || U&'\\0041'",
        ] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
    }

    /// P37: the ways out of the role and of the transaction.
    #[test]
    fn the_ways_out_are_refused() {
        for text in [
            "",
            "-- nothing",
            "COMMIT",
            "/* x */ ROLLBACK",
            "BEGIN",
            "SAVEPOINT s",
            "RELEASE s",
            "SET ROLE postgres",
            "reset role",
            "SET SESSION AUTHORIZATION DEFAULT",
            "DO $$ BEGIN EXECUTE 'RESET ROLE'; END $$",
            "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'",
            "COPY t FROM PROGRAM 'id'",
            "PREPARE TRANSACTION 'x'",
            "LISTEN x",
            "CALL p(set_config('role', 'none', true))",
            "EXPLAIN (ANALYZE) EXECUTE s1",
            "LOCK pg_settings",
            "RESET ALL; COMMIT",
            "RESET SESSION AUTHORIZATION",
            "RESET transaction_isolation",
            "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY",
            "SET SESSION ROLE postgres",
            "\"select\" 1",
            "SELECT set_config('role', 'none', true)",
            "SELECT pg_catalog.\"set_config\"('role', 'none', true)",
            "SELECT SET_CONFIG ('role', 'none', true)",
            "SELECT U&\"set\\005fconfig\"('role', 'none', true)",
            "SELECT query_to_xml('SELECT ' || 'set_' || 'config(1)', true, true, '')",
            "SELECT pg_advisory_lock(1)",
            "SELECT pg_try_advisory_lock_shared(1)",
            "SELECT $1.pg_advisory_xact_lock",
            "SELECT pg_advisory_xact_lock(1], [2)",
            "SELECT other.pg_advisory_xact_lock(1)",
            "SET LOCAL ROLE postgres",
            "SET LOCAL \"Role\" TO postgres",
            "SET LOCAL SESSION AUTHORIZATION DEFAULT",
            "SET LOCAL NAMES 'SJIS'",
            "SET LOCAL standard_conforming_strings = off",
            "SET LOCAL \"SPRAG\" . are_new = 1",
            "SET TRANSACTION READ WRITE",
            "SELECT set_config('role.x'::varchar(4), 'none', true)",
            "SELECT set_config('spr'\n'ag.x', '1', true)",
            "SELECT set_config('app.x', set_config('role', 'none', true), true)",
            "SELECT set_config($1, 'none', true)",
            "SELECT E''\n'\\'', set_config('role', 'none', true) --'",
            "SELECT 1a$$, set_config('role', 'none', true) --$$",
            "UPDATE pg_settings SET setting = 'other' WHERE name = 'search_path'",
            "UPDATE pg_catalog.\"pg_settings\" SET setting = '0' WHERE name = 'statement_timeout'",
            "SELECT * FROM xpath_table('id', 'x', 't', '/a', 'true; RESET ROLE; SELECT 1, 2') AS t(a int, b text)",
            "SELECT cursor_to_xmlschema('c', true, true, '')",
            "SELECT pg_terminate_backend(1)",
            "SELECT pg_read_file('x')",
            "SELECT lo_import('/etc/passwd')",
            "SELECT * FROM dblink('x', 'y') AS t(a int)",
            "SELECT 1 --\r, set_config('role', 'none', true)",
            "SELECT * FROM crosstab('SELECT set_' || 'config(1)') AS t(a text)",
            "SELECT 'no end",
            "SELECT /* no end",
            "SELECT $$ no end",
        ] {
            assert!(check(text).is_err(), "{text}");
        }
    }

    /// A literal with backslashes ends where the server says it ends, which is without them unless it is an E literal.
    #[test]
    fn literals_end_where_the_server_ends_them() {
        assert!(check(r"SELECT '\', set_config('role', 'none', true), '\'").is_err());
        assert!(check(r"SELECT E'\', set_config(', 1").is_ok());
    }
}
