//! Turns a migration's file into the SQL to execute.

use std::{collections::BTreeSet, ops::Range};

use crate::{
    Dialect, MigrationError, directives,
    file_names::is_flyway,
    lexer::{self, SqlToken, TokenKind},
    source::SourceFile,
};

/// Prisma puts these around each migration for SQL Server.
const PRISMA_HEAD: &str = "BEGIN TRY BEGIN TRAN ;";
const PRISMA_TAIL: &str =
    "COMMIT TRAN ; END TRY BEGIN CATCH IF @@TRANCOUNT > 0 BEGIN ROLLBACK TRAN ; END ; THROW END CATCH";

/// What Prisma writes when the schema has not changed.
const PRISMA_EMPTY: &str = "-- This is an empty migration.";

#[derive(Debug, Clone)]
pub struct Script {
    /// The file with spaces in place of everything that is not executed, so that line numbers still match.
    pub sql: String,
    pub in_transaction: bool,
    /// The statements, or on SQL Server the batches. Without a transaction, `BEGIN` to `COMMIT` is one step.
    pub steps: Vec<Step>,
    /// In lower case.
    unqualified_names: BTreeSet<String>,
}

#[derive(Debug, Clone)]
pub struct Step {
    pub line: usize,
    pub sql: String,
    pub kind: StepKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepKind {
    /// Takes effect entirely or not at all.
    Atomic,
    /// Changes only the session, so it is repeated when a file is resumed.
    Setting,
    /// Has `CONCURRENTLY`: it waits for older transactions without blocking newer ones.
    Concurrent,
    /// May have committed a part when it fails.
    Procedural,
}

impl Script {
    /// Whether the name appears without a schema.
    pub fn mentions(&self, name: &str) -> bool {
        self.unqualified_names.contains(&name.to_lowercase())
    }

    pub(crate) fn parse(source: &SourceFile) -> Result<Self, MigrationError> {
        let dialect = source.dialect;
        let directives = directives::read(source)?;
        // SQLite has no statement that a migration may run and that needs to be outside a transaction.
        let in_transaction = allows_transaction(source)? && !directives.no_transaction || dialect == Dialect::Sqlite;
        let up = blank(&source.text, &directives.removed);
        let tokens = lexer::tokenize(&up, dialect, false);
        let mut code: Vec<SqlToken<'_>> = tokens.iter().copied().filter(SqlToken::is_code).collect();
        let mut removed = Vec::new();
        if dialect == Dialect::SqlServer {
            remove_prisma_wrapper(&mut code, &mut removed);
        }
        let mut statements = lexer::statements(&code, dialect);
        reject_client_features(source, &tokens, &statements)?;
        let commands = tokens.iter().filter(|token| token.kind == TokenKind::PsqlCommand);
        removed.extend(commands.map(|command| command.start..command.end()));
        if source.text.contains("-- PostgreSQL database dump") {
            // pg_dump would switch off the migration's lock timeout.
            let settings = statements.extract_if(.., |statement| starts_with(statement, "SET lock_timeout = 0"));
            removed.extend(settings.map(span));
        }

        let mut steps = Vec::new();
        for group in transaction_groups(source, &statements, in_transaction)? {
            match group {
                [begin, inner @ .., commit] if in_transaction => {
                    removed.extend([span(begin), span(commit)]);
                    steps.extend(inner.iter().map(|statement| (statement[0].line, span(statement), StepKind::Atomic)));
                }
                [begin, .., commit] => steps.push((begin[0].line, begin[0].start..span(commit).end, StepKind::Atomic)),
                [batch] if dialect == Dialect::SqlServer => {
                    // The server stores a routine's whole batch, including the comments around it.
                    let is_comment = |token: &&SqlToken<'_>| token.kind == TokenKind::Comment;
                    let (before, rest) = tokens.split_at(tokens.partition_point(|token| token.start < batch[0].start));
                    let after = &rest[rest.partition_point(|token| token.start < span(batch).end)..];
                    let first = before.iter().rev().take_while(is_comment).last().unwrap_or(&batch[0]);
                    let end = after.iter().take_while(is_comment).last().map_or(span(batch).end, SqlToken::end);
                    steps.push((first.line, first.start..end, step_kind(batch, dialect)));
                }
                _ => steps.extend(group.iter().map(|only| (only[0].line, span(only), step_kind(only, dialect)))),
            }
        }
        if steps.is_empty() && is_unfinished(&up) {
            let cause = "the file has no statements to apply; if that is intended, write /* empty */ in it";
            return Err(source.invalid(None, cause));
        }
        let sql = blank(&up, &removed);
        let steps =
            steps.into_iter().map(|(line, span, kind)| Step { line, sql: sql[span].to_owned(), kind }).collect();
        Ok(Self { sql, in_transaction, steps, unqualified_names: unqualified_names(&code) })
    }
}

/// Whether the text has only line comments, like a new file's template. `sprag dev` must not record such a file on its
/// first save, because it could not be edited afterwards.
fn is_unfinished(up: &str) -> bool {
    let mut lines = up.lines().map(str::trim);
    lines.all(|line| line.is_empty() || line.starts_with("--") && line != PRISMA_EMPTY)
}

/// Reads the settings of Flyway and Diesel, and refuses unknown ones.
fn allows_transaction(source: &SourceFile) -> Result<bool, MigrationError> {
    let mut is_allowed = true;
    for (key, value) in &source.settings {
        match (key.as_str(), value.as_str()) {
            ("executeInTransaction" | "run_in_transaction", "true" | "false") => is_allowed = value == "true",
            ("placeholderReplacement" | directives::RUN_WHOLE_FILE, "true" | "false") => {}
            ("encoding", "utf-8") | ("shouldExecute", "true") => {}
            _ => {
                let cause = format!("its .conf or metadata.toml sets {key} to a value that Sprag does not support");
                return Err(source.invalid(None, cause));
            }
        }
    }
    Ok(is_allowed)
}

/// Refuses what psql, Flyway or Play would handle before the database sees it.
fn reject_client_features(
    source: &SourceFile,
    tokens: &[SqlToken<'_>],
    statements: &[&[SqlToken<'_>]],
) -> Result<(), MigrationError> {
    let reject = |line, cause: &str| Err(source.invalid(Some(line), cause));
    // First, because the rows that follow are not SQL.
    let reads_stdin = |statement: &[SqlToken<'_>]| statement.windows(2).any(|pair| starts_with(pair, "FROM stdin"));
    if let Some(copy) = statements.iter().find(|statement| statement[0].is("copy") && reads_stdin(statement)) {
        return reject(copy[0].line, "COPY FROM stdin needs psql; run pg_dump with --inserts or --schema-only");
    }
    let name = source.file.file_name().unwrap_or_default().to_string_lossy();
    let has_placeholders = (is_flyway(&name, 'V') || source.is_repeatable)
        && source.settings.get("placeholderReplacement").is_none_or(|value| value == "true");
    let is_play = directives::is_play(&source.text);
    for token in tokens.iter().filter(|token| token.kind != TokenKind::Comment) {
        let command = token.text.split_whitespace().next().filter(|_| token.kind == TokenKind::PsqlCommand);
        // pg_dump's pair only restricts psql.
        if let Some(command) = command.filter(|command| !["\\restrict", "\\unrestrict"].contains(command)) {
            return reject(token.line, &format!("{command} is a psql command; Sprag executes only SQL"));
        }
        // A sequence may continue in the next token.
        let contains = |pair: &str| {
            token.text.contains(pair)
                || token.text.ends_with(&pair[..1]) && source.text[token.end()..].starts_with(&pair[1..])
        };
        // In `$${"a": 1}$$`, the first dollar signs are a quote.
        let is_placeholder =
            |rest: &str| rest.trim_start_matches(|c: char| c.is_alphanumeric() || "_.:-".contains(c)).starts_with('}');
        let has_placeholder = || match token.kind {
            TokenKind::Word => contains("${"),
            _ => token.text.trim_start_matches('$').split("${").skip(1).any(is_placeholder),
        };
        if has_placeholders && has_placeholder() {
            let cause = format!(
                "Sprag does not replace Flyway's placeholders; write the value, or put placeholderReplacement=false \
                 in {name}.conf to keep the text"
            );
            return reject(token.line, &cause);
        }
        if is_play && contains(";;") {
            return reject(token.line, "Play's escape ;; is not supported; write one semicolon");
        }
    }
    Ok(())
}

/// Groups the statements from each `BEGIN` to its `COMMIT`. Every other statement is a group of one.
fn transaction_groups<'s, 't, 'a>(
    source: &SourceFile,
    statements: &'s [&'t [SqlToken<'a>]],
    in_transaction: bool,
) -> Result<Vec<&'s [&'t [SqlToken<'a>]]>, MigrationError> {
    let reject = |token: &SqlToken<'_>| {
        let cause = match in_transaction {
            true => "remove the transaction statement: each file already runs in a transaction",
            false => "a transaction in this file must start with a plain BEGIN and end with COMMIT",
        };
        Err(source.invalid(Some(token.line), cause))
    };
    if source.dialect == Dialect::SqlServer {
        let scripts = statements.iter().filter(|batch| in_transaction && !lexer::is_routine(batch));
        let control =
            scripts.copied().flatten().find(|token| token.is_any(&["commit", "rollback", "tran", "transaction"]));
        return control.map_or_else(|| Ok(statements.chunks(1).collect()), reject);
    }
    let mut groups = Vec::new();
    let mut begin = None;
    for (index, statement) in statements.iter().enumerate() {
        let first = &statement[0];
        let is_plain =
            statement[1..].iter().all(|word| word.is_any(&["transaction", "work", "immediate", "exclusive"]));
        match begin {
            None if is_plain && first.is_any(&["begin", "start"]) => begin = Some(index),
            Some(start) if is_plain && first.is_any(&["commit", "end"]) => {
                groups.push(&statements[start..=index]);
                begin = None;
            }
            _ if first.is_any(&["begin", "start", "commit", "end", "rollback", "abort"]) => return reject(first),
            None => groups.push(&statements[index..=index]),
            Some(_) => {}
        }
    }
    begin.map_or(Ok(groups), |unclosed| reject(&statements[unclosed][0]))
}

fn remove_prisma_wrapper(code: &mut Vec<SqlToken<'_>>, removed: &mut Vec<Range<usize>>) {
    let head = PRISMA_HEAD.split(' ').count();
    let tail = PRISMA_TAIL.split(' ').count();
    let Some(end) = code.len().checked_sub(tail).filter(|end| *end >= head) else { return };
    if starts_with(code, PRISMA_HEAD) && starts_with(&code[end..], PRISMA_TAIL) {
        removed.extend([span(&code[..head]), span(&code[end..])]);
        *code = code[head..end].to_vec();
    }
}

fn step_kind(statement: &[SqlToken<'_>], dialect: Dialect) -> StepKind {
    if dialect == Dialect::SqlServer {
        let is_setting = statement[0].is("set") && statement.len() <= 4;
        return if is_setting { StepKind::Setting } else { StepKind::Procedural };
    }
    let starts = ["SET", "RESET", "SELECT set_config", "SELECT pg_catalog . set_config"];
    if starts.iter().any(|words| starts_with(statement, words)) {
        StepKind::Setting
    } else if statement[0].is_any(&["do", "call"]) {
        StepKind::Procedural
    } else if statement.iter().any(|token| token.is("concurrently")) {
        StepKind::Concurrent
    } else {
        StepKind::Atomic
    }
}

fn unqualified_names(code: &[SqlToken<'_>]) -> BTreeSet<String> {
    let names = code
        .windows(2)
        .filter(|pair| !pair[0].is(".") && matches!(pair[1].kind, TokenKind::Word | TokenKind::QuotedName));
    names.map(|pair| pair[1].text.trim_matches(['"', '[', ']', '`']).to_lowercase()).collect()
}

fn starts_with(tokens: &[SqlToken<'_>], words: &str) -> bool {
    words.split(' ').enumerate().all(|(index, word)| tokens.get(index).is_some_and(|token| token.is(word)))
}

/// The bytes of tokens, of which there is at least one.
fn span(tokens: &[SqlToken<'_>]) -> Range<usize> {
    tokens[0].start..tokens[tokens.len() - 1].end()
}

/// Overwrites ranges with spaces, and keeps offsets and line breaks.
fn blank(text: &str, ranges: &[Range<usize>]) -> String {
    let mut bytes = text.as_bytes().to_vec();
    for range in ranges {
        for byte in &mut bytes[range.clone()] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
    }
    String::from_utf8(bytes).expect("ranges consist of whole characters")
}
