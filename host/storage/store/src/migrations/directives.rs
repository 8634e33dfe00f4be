//! Reads the comments with which migration tools mark down sections and files without a transaction.

use std::ops::Range;

use super::{
    Dialect, Migration, MigrationError,
    lexer::{self, Kind, Token},
};

/// Words that may accompany a direction in a heading, as in `-- DOWN (rollback script)`.
const HEADING_WORDS: [&str; 10] =
    ["migration", "migrations", "migrate", "script", "section", "sql", "begin", "start", "changes", "here"];
const REVERSAL_WORDS: [&str; 5] = ["rollback", "undo", "revert", "reverse", "downgrade"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Marker {
    /// dbmate, goose, sql-migrate or Play. It also ends a down section.
    ToolUp,
    /// The same tools, or node-pg-migrate.
    ToolDown,
    /// MyBatis or tern, which have no up marker.
    DownToEnd,
    /// `-- Up`, or node-pg-migrate's `-- Up Migration`.
    PlainUp,
    /// `-- Down`.
    PlainDown,
    /// `-- Rollback` or `-- Down: any text`: a heading, or only a remark.
    PossibleDown,
}

#[derive(Default)]
pub(super) struct Directives {
    /// The bytes that must not be executed.
    pub removed: Vec<Range<usize>>,
    pub no_transaction: bool,
}

/// Whether the file is a Play evolution, which has comments that start with `#`.
pub(super) fn is_play(text: &str) -> bool {
    text.lines().any(|line| (line.starts_with('#') || line.starts_with("--")) && line.contains("!Ups"))
}

pub(super) fn read(migration: &Migration) -> Result<Directives, MigrationError> {
    let (text, dialect) = (&migration.text, migration.dialect);
    let tokens = lexer::tokenize(text, dialect, is_play(text));
    let markers = markers(&tokens, dialect);
    let has_up = markers.iter().flatten().any(|marker| matches!(marker, Marker::ToolUp | Marker::PlainUp));
    let mut directives = Directives::default();
    let (mut down_start, mut has_seen_up, mut has_seen_code) = (None, false, false);
    for (index, (token, marker)) in tokens.iter().zip(&markers).enumerate() {
        let following = &tokens[index + 1..];
        match marker {
            Some(Marker::DownToEnd) => {
                down_start.get_or_insert(token.start);
                break;
            }
            Some(Marker::ToolDown | Marker::PlainDown) if has_up => _ = down_start.get_or_insert(token.start),
            Some(Marker::PlainUp) if has_seen_up => {}
            Some(Marker::ToolUp | Marker::PlainUp) => {
                has_seen_up = true;
                directives.removed.extend(down_start.take().map(|start| start..token.start));
            }
            // A remark at the top, or a heading over statements that are commented out.
            Some(Marker::PossibleDown) if !has_seen_code && (has_seen_up || !has_up) => {}
            Some(Marker::PossibleDown) if starts_with_commented_sql(following) => {}
            Some(_) if down_start.is_none() && following.iter().any(Token::is_code) => {
                let cause = "this comment seems to start a down section; remove the section, mark the file's parts \
                             with `-- migrate:up` and `-- migrate:down`, or reword the comment";
                return Err(migration.invalid(Some(token.line), cause));
            }
            _ => {}
        }
        has_seen_code |= token.is_code();
        if token.kind != Kind::Comment {
            continue;
        }
        let comment = content(token);
        // goose's annotation applies to both sections, wherever it stands.
        directives.no_transaction |=
            comment == "+goose no transaction" || down_start.is_none() && disables_transaction(&comment);
        if comment == "+goose envsub on" && down_start.is_none() {
            let cause = "Sprag does not substitute environment variables; write the values into the file";
            return Err(migration.invalid(Some(token.line), cause));
        }
        if token.text.starts_with('#') {
            directives.removed.push(token.start..token.end());
        }
    }
    directives.removed.extend(down_start.map(|start| start..text.len()));
    Ok(directives)
}

/// The marker of each token. A plain heading counts only between statements, and only if no tool's down marker exists.
fn markers(tokens: &[Token<'_>], dialect: Dialect) -> Vec<Option<Marker>> {
    let code: Vec<Token<'_>> = tokens.iter().copied().filter(Token::is_code).collect();
    let mut statements = lexer::statements(&code, dialect);
    // SQL Server needs no semicolons, so only a routine is known to be one statement.
    statements.retain(|statement| dialect != Dialect::SqlServer || lexer::is_routine(statement));
    let is_in_statement = |token: &Token<'_>| {
        let next = statements.partition_point(|statement| statement[statement.len() - 1].start < token.start);
        statements.get(next).is_some_and(|statement| statement[0].start < token.start)
    };
    let has_tool_down = tokens.iter().any(|token| matches!(marker(token), Some(Marker::ToolDown | Marker::DownToEnd)));
    let applies = |token: &Token<'_>, marker: &Marker| match marker {
        Marker::ToolUp | Marker::ToolDown | Marker::DownToEnd => true,
        Marker::PlainDown | Marker::PossibleDown if has_tool_down => false,
        _ => token.starts_line && !is_in_statement(token),
    };
    tokens.iter().map(|token| marker(token).filter(|marker| applies(token, marker))).collect()
}

/// A comment in lower case, with single spaces and without its delimiters.
fn content(comment: &Token<'_>) -> String {
    let text = comment.text.trim_matches(|c: char| c.is_whitespace() || "-#/*".contains(c));
    text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

fn marker(token: &Token<'_>) -> Option<Marker> {
    if token.kind != Kind::Comment {
        return None;
    }
    let comment = content(token);
    let tool = ["migrate:", "+goose ", "+migrate "].iter().find_map(|prefix| comment.strip_prefix(prefix));
    let tool = tool.and_then(|rest| rest.split_whitespace().next());
    let is_line = token.starts_line && !token.text.starts_with("/*");
    let words = comment.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    let words: Vec<&str> = words.filter(|word| !HEADING_WORDS.contains(word)).collect();
    let are_reversal = |words: &[&str]| words.iter().all(|word| REVERSAL_WORDS.contains(word));
    Some(match words[..] {
        _ if tool == Some("up") || is_line && token.text.contains("!Ups") => Marker::ToolUp,
        _ if tool == Some("down") || is_line && token.text.contains("!Downs") => Marker::ToolDown,
        _ if is_line && comment.starts_with("down migration") => Marker::ToolDown,
        _ if comment.starts_with("@undo") || comment == "create above / drop below" => Marker::DownToEnd,
        _ if is_line && comment.starts_with("up migration") => Marker::PlainUp,
        ["up"] => Marker::PlainUp,
        ["down" | "downs", ref rest @ ..] if are_reversal(rest) => Marker::PlainDown,
        [ref rest @ .., "down"] | ["roll", "back", ref rest @ ..] if are_reversal(rest) => Marker::PossibleDown,
        // Another tool's prefix, as in `-- db:down` or `-- +mig Down`.
        [_, "down"] if comment.contains(':') || comment.starts_with(['+', '@', '!']) => Marker::PossibleDown,
        [_, ..] if are_reversal(&words) => Marker::PossibleDown,
        _ if ["down:", "down (", "down - "].iter().any(|start| comment.starts_with(start)) => Marker::PossibleDown,
        _ => return None,
    })
}

fn starts_with_commented_sql(tokens: &[Token<'_>]) -> bool {
    tokens.iter().take_while(|token| token.kind == Kind::Comment).any(|comment| content(comment).ends_with(';'))
}

/// The notations of sqlx, Atlas, tern, dbmate and sql-migrate.
fn disables_transaction(comment: &str) -> bool {
    let has_option = |marker, option| comment.strip_prefix(marker).is_some_and(|rest: &str| rest.contains(option));
    ["no-transaction", "atlas:txmode none", "tern: disable-tx"].contains(&comment)
        || has_option("migrate:up ", "transaction:false")
        || has_option("+migrate up ", "notransaction")
}
