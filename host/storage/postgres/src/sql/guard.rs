//! What a handler's statement may be (P37): one that reads or changes rows, and nothing by which it could become another role or leave something behind on
//! the connection, which the host's own calls have next.
//!
//! It is read with `standard_conforming_strings` on, as every connection has it. Who the statement acts as is decided by the server. But a session that has taken a role may always give it back, in more ways than `RESET ROLE`: so
//! statements begin with one of a few words, and functions that set parameters or carry out text are refused by name, as is nearly all that is the server's own.

use sprag_core::sql_text::{comment_length, quoted_length};

/// How a statement may begin.
const BEGINNINGS: [&str; 8] = ["select", "insert", "update", "delete", "merge", "with", "values", "table"];

/// Functions that carry out text, set what outlives the statement, or read and write the server's files.
const REFUSED: [&str; 5] = ["set_config", "ts_stat", "ts_rewrite", "lo_import", "lo_export"];

/// Functions that carry out text, by how their names begin: PostgreSQL's own, and those of the extensions that come with it.
const TEXT_FUNCTIONS: [&str; 6] = ["query_to_xml", "cursor_to_xml", "dblink", "crosstab", "connectby", "xpath_table"];

/// What is the server's own begins so: locks, by which hosts take turns; files, processes and the log; and `pg_settings`, a view that sets what is written to it.
const OF_THE_SERVER: &str = "pg_";

/// What handlers may have of it.
const HARMLESS: [&str; 6] =
    ["pg_catalog", "pg_typeof", "pg_column_size", "pg_get_serial_sequence", "pg_notify", "pg_sleep"];

/// Why the statement is not sent, or nothing.
pub(crate) fn check(text: &str) -> Result<(), String> {
    let names = names(text)?;
    let Some(first) = names.first() else { return Err("the statement is empty".to_owned()) };
    if first.is_quoted || !BEGINNINGS.contains(&first.text.as_str()) {
        return Err(format!(
            "a handler's statement must begin with {} or {}; this one begins with {:?}",
            BEGINNINGS[..BEGINNINGS.len() - 1].join(", ").to_uppercase(),
            BEGINNINGS[BEGINNINGS.len() - 1].to_uppercase(),
            first.text
        ));
    }
    let refused = names.iter().find(|name| {
        let name = name.text.to_lowercase();
        REFUSED.contains(&name.as_str())
            || TEXT_FUNCTIONS.iter().any(|start| name.starts_with(start))
            || name.starts_with(OF_THE_SERVER) && !HARMLESS.contains(&name.as_str())
    });
    match refused {
        Some(name) => Err(format!(
            "{:?} is not allowed in handlers: its effect could go beyond their transaction and their tables",
            name.text
        )),
        None => Ok(()),
    }
}

/// Whether the statement calls `pg_notify`.
pub(super) fn notifies(text: &str) -> bool {
    names(text).is_ok_and(|names| names.iter().any(|name| name.text == "pg_notify"))
}

/// Keywords that can precede a parenthesis, and built-in functions that leave nothing in a transaction.
const STATELESS_CALLS: &str = "select from join on using where and or not in exists any all as by having case when \
    then else union except intersect values lateral over filter distinct between like ilike limit offset array row \
    cast numeric varchar coalesce nullif greatest least count sum avg min max bool_and bool_or string_agg array_agg \
    json_agg jsonb_agg to_json to_jsonb row_to_json json_build_object jsonb_build_object json_build_array \
    jsonb_build_array row_number rank abs round floor ceil concat lower upper length substring replace trim now \
    date_trunc extract to_char unnest cardinality gen_random_uuid";

/// Whether the statement calls a function that could take an advisory lock, change a setting or notify.
pub(super) fn may_leave_state(text: &str) -> bool {
    let is_known = |name: &Name| !name.is_quoted && STATELESS_CALLS.split(' ').any(|known| known == name.text);
    !names(text).is_ok_and(|names| names.iter().filter(|name| name.is_called).all(is_known))
}

struct Name {
    /// An opening parenthesis follows it.
    is_called: bool,
    text: String,
    is_quoted: bool,
}

/// Every name and keyword of the statement: what stands outside of literals and comments. Unquoted ones in lower case.
fn names(mut rest: &str) -> Result<Vec<Name>, String> {
    let is_start = |c: char| c.is_alphabetic() || c == '_' || !c.is_ascii();
    let is_part = |c: char| is_start(c) || c.is_ascii_digit() || c == '$';
    let unfinished = |what: &str| format!("{what} in the statement is unterminated");
    let mut names: Vec<Name> = Vec::new();
    let mut follows_name = false;
    while let Some(first) = rest.chars().next() {
        if let Some(name) = names.last_mut().filter(|_| follows_name && first == '(') {
            name.is_called = true;
        }
        let is_blank = first.is_whitespace() || rest.starts_with("--") || rest.starts_with("/*");
        let count = names.len();
        let length = match first {
            // As the server has it, either character ends the line.
            '-' if rest.starts_with("--") => rest.find(['\n', '\r']).unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => comment_length(rest, true).ok_or_else(|| unfinished("a comment"))?,
            '\'' => quoted_length(rest, b'\'', false).ok_or_else(|| unfinished("a string"))?,
            'e' | 'E' if rest[1..].starts_with('\'') => {
                1 + quoted_length(&rest[1..], b'\'', true).ok_or_else(|| unfinished("a string"))?
            }
            // Names written in escapes could be any name.
            'u' | 'U' if rest[1..].starts_with("&\"") => {
                return Err("names in Unicode escapes (U&\"…\") are not allowed in handlers".to_owned());
            }
            '"' => {
                let length = quoted_length(rest, b'"', false).ok_or_else(|| unfinished("a quoted name"))?;
                names.push(Name { text: rest[1..length - 1].replace("\"\"", "\""), is_quoted: true, is_called: false });
                length
            }
            '$' if rest[1..].starts_with(|c: char| c == '$' || is_start(c)) => {
                dollar_quoted_length(rest).ok_or_else(|| unfinished("a dollar-quoted string"))?
            }
            c if is_start(c) => {
                let length = rest.find(|c: char| !is_part(c)).unwrap_or(rest.len());
                names.push(Name { text: rest[..length].to_lowercase(), is_quoted: false, is_called: false });
                length
            }
            '0'..='9' => rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '_').unwrap_or(rest.len()),
            other => other.len_utf8(),
        };
        follows_name = names.len() > count || follows_name && is_blank;
        rest = &rest[length..];
    }
    Ok(names)
}

/// The length of `$tag$ … $tag$`.
fn dollar_quoted_length(text: &str) -> Option<usize> {
    let (tag, body) = text.split_at(text[1..].find('$')? + 2);
    Some(body.find(tag)? + 2 * tag.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_functions_may_leave_state() {
        assert!(!may_leave_state("SELECT count(*), 'f(' FROM t WHERE a IN (1) AND b = (2) AND c > NOW ()"));
        for text in ["SELECT set_tenant($1)", "SELECT pg_notify /* */ ('a', 'b')", "SELECT * FROM \"Lock\"(1)"] {
            assert!(may_leave_state(text), "{text}");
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
            "CALL p()",
            "\"select\" 1",
            "SELECT set_config('role', 'none', true)",
            "SELECT pg_catalog.\"set_config\"('role', 'none', true)",
            "SELECT SET_CONFIG ('role', 'none', true)",
            "SELECT U&\"set\\005fconfig\"('role', 'none', true)",
            "SELECT query_to_xml('SELECT ' || 'set_' || 'config(1)', true, true, '')",
            "SELECT pg_advisory_lock(1)",
            "SELECT pg_try_advisory_lock_shared(1)",
            "SELECT pg_advisory_xact_lock(1)",
            "SELECT pg_catalog.pg_try_advisory_xact_lock_shared(1, 2)",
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
