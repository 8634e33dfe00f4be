//! Reads the comments with which migration tools mark down sections and files without a transaction.

use std::{collections::BTreeSet, ops::Range};

use crate::{
    Dialect, MigrationError,
    file_names::file_name,
    lexer::{self, SqlToken, TokenKind},
    source::SourceFile,
};

/// Words that may accompany a direction in a heading, as in `-- DOWN (rollback script)`.
const HEADING_WORDS: [&str; 10] =
    ["migration", "migrations", "migrate", "script", "section", "sql", "begin", "start", "changes", "here"];
const REVERSAL_WORDS: [&str; 5] = ["rollback", "undo", "revert", "reverse", "downgrade"];

/// The setting that says that none of a file's comments is a down heading.
pub(crate) const RUN_WHOLE_FILE: &str = "runWholeFile";

/// Only exact markers start or end a down section. The other kinds can at most get the file refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Marker {
    /// dbmate, goose, sql-migrate, rambler or Play. It also ends a down section.
    ToolUp,
    /// The same tools, or node-pg-migrate.
    ToolDown,
    /// MyBatis or tern, which have no up marker.
    DownToEnd,
    /// `-- Up`, or node-pg-migrate's `-- Up Migration`.
    PlainUp,
    /// `-- Down`.
    PlainDown,
    /// An up marker with more text, such as `-- Up: any text`.
    PossibleUp,
    /// `-- Rollback` or `-- Down: any text`: a heading, or only a remark.
    PossibleDown,
    /// A `PossibleDown` that is never taken for a remark, such as `-- X down` in a file with `-- X up`.
    LikelyDown,
}

impl Marker {
    fn is_up(self) -> bool {
        self == Self::ToolUp || self.is_plain_up()
    }

    fn is_plain_up(self) -> bool {
        matches!(self, Self::PlainUp | Self::PossibleUp)
    }
}

#[derive(Default)]
pub(crate) struct Directives {
    /// The bytes that must not be executed.
    pub removed: Vec<Range<usize>>,
    pub no_transaction: bool,
}

/// Whether the file is a Play evolution, which has comments that start with `#`.
pub(crate) fn is_play(text: &str) -> bool {
    text.lines().any(|line| (line.starts_with('#') || line.starts_with("--")) && line.contains("!Ups"))
}

pub(crate) fn read(source: &SourceFile) -> Result<Directives, MigrationError> {
    let text = &source.text;
    let dialect = source.dialect;
    let tokens = lexer::tokenize(text, dialect, is_play(text));
    let mut markers = markers(&tokens, dialect);
    if source.settings.get(RUN_WHOLE_FILE).is_some_and(|value| value == "true") {
        reject_tool_down(source, &tokens, &markers)?;
        markers.fill(None);
    }
    let has_tool_up = markers.contains(&Some(Marker::ToolUp));
    let has_plain_up = markers.iter().flatten().any(|marker| marker.is_plain_up());
    let has_up = has_tool_up || has_plain_up;
    let header = &markers[..tokens.iter().take_while(|token| !token.is_code()).count()];
    let starts_with_up_section = !has_up || header.iter().flatten().any(|marker| marker.is_up());
    let mut directives = Directives::default();
    let mut down_start = None;
    let mut has_seen_up = false;
    let mut has_seen_code = false;
    for (index, (token, marker)) in tokens.iter().zip(&markers).enumerate() {
        let precedes_code = || tokens[index..].iter().any(SqlToken::is_code);
        match marker {
            Some(Marker::DownToEnd) => {
                down_start.get_or_insert(token.start);
                break;
            }
            Some(Marker::ToolDown | Marker::PlainDown) if has_up => _ = down_start.get_or_insert(token.start),
            Some(up) if *up == Marker::ToolUp || *up == Marker::PlainUp && !has_seen_up => {
                has_seen_up = true;
                directives.removed.extend(down_start.take().map(|start| start..token.start));
            }
            Some(Marker::PlainUp | Marker::PossibleUp) if down_start.is_none() => has_seen_up = true,
            Some(Marker::PlainUp | Marker::PossibleUp) if has_tool_up && tool_words(&content(token)).is_none() => {}
            Some(Marker::PlainUp | Marker::PossibleUp) if precedes_code() => {
                return Err(unclear_heading(source, token, "end"));
            }
            // A remark at the top, or a heading over statements that are commented out.
            Some(Marker::PossibleDown) if !has_seen_code && starts_with_up_section => {}
            Some(Marker::PossibleDown) if !has_plain_up && starts_with_commented_sql(&tokens[index..]) => {}
            Some(_) if down_start.is_none() && precedes_code() => {
                return Err(unclear_heading(source, token, "start"));
            }
            _ => {}
        }
        has_seen_code |= token.is_code();
        if token.kind != TokenKind::Comment {
            continue;
        }
        let comment = content(token);
        // goose's annotation applies to both sections, wherever it stands.
        directives.no_transaction |=
            comment == "+goose no transaction" || down_start.is_none() && disables_transaction(&comment);
        if comment == "+goose envsub on" && down_start.is_none() {
            let cause = "Sprag does not substitute environment variables; write the values into the file";
            return Err(source.invalid(Some(token.line), cause));
        }
        if token.text.starts_with('#') {
            directives.removed.push(token.start..token.end());
        }
    }
    directives.removed.extend(down_start.map(|start| start..text.len()));
    Ok(directives)
}

fn unclear_heading(source: &SourceFile, comment: &SqlToken<'_>, verb: &str) -> MigrationError {
    let cause = format!(
        "this comment seems to {verb} a down section; remove the section, or mark the file's parts with \
         `-- migrate:up` and `-- migrate:down`; if every statement should run, put {RUN_WHOLE_FILE}=true in {}",
        file_name(&source.settings_file)
    );
    source.invalid(Some(comment.line), cause)
}

/// No setting makes a tool's down section run. `-- Down migration` is exempt, because it can also be a remark.
fn reject_tool_down(
    source: &SourceFile,
    tokens: &[SqlToken<'_>],
    markers: &[Option<Marker>],
) -> Result<(), MigrationError> {
    for (token, marker) in tokens.iter().zip(markers) {
        if matches!(marker, Some(Marker::ToolDown | Marker::DownToEnd))
            && words(&content(token)) != ["down", "migration"]
        {
            let cause =
                format!("this marker starts a down section; remove the section or the setting {RUN_WHOLE_FILE}");
            return Err(source.invalid(Some(token.line), cause));
        }
    }
    Ok(())
}

/// The marker of each token. A plain heading counts only between statements, and only if no more exact one exists.
fn markers(tokens: &[SqlToken<'_>], dialect: Dialect) -> Vec<Option<Marker>> {
    let code: Vec<SqlToken<'_>> = tokens.iter().copied().filter(SqlToken::is_code).collect();
    let mut statements = lexer::statements(&code, dialect);
    // SQL Server needs no semicolons, so only a routine is known to be one statement.
    statements.retain(|statement| dialect != Dialect::SqlServer || lexer::is_routine(statement));
    let is_in_statement = |token: &SqlToken<'_>| {
        let next = statements.partition_point(|statement| statement[statement.len() - 1].start < token.start);
        statements.get(next).is_some_and(|statement| statement[0].start < token.start)
    };
    let is_heading =
        |token: &SqlToken<'_>| token.kind == TokenKind::Comment && token.starts_line && !is_in_statement(token);
    let applies = |token: &SqlToken<'_>, marker: &Marker| {
        matches!(marker, Marker::ToolUp | Marker::ToolDown | Marker::DownToEnd) || is_heading(token)
    };
    let mut markers: Vec<Option<Marker>> =
        tokens.iter().map(|token| marker(token).filter(|marker| applies(token, marker))).collect();

    let has_tool_down = markers.iter().flatten().any(|marker| matches!(marker, Marker::ToolDown | Marker::DownToEnd));
    let has_plain_up = markers.iter().flatten().any(|marker| marker.is_plain_up());
    let has_up = markers.iter().flatten().any(|marker| marker.is_up());
    let has_down = has_tool_down || has_up && markers.contains(&Some(Marker::PlainDown));
    let headings = tokens.iter().filter(|token| is_heading(token));
    let up_prefixes: BTreeSet<String> = headings.filter_map(|token| prefix_of(&content(token), "up")).collect();
    for (token, marker) in tokens.iter().zip(&mut markers).filter(|(token, _)| is_heading(token)) {
        let comment = content(token);
        let is_paired = || prefix_of(&comment, "down").is_some_and(|prefix| up_prefixes.contains(&prefix));
        let starts_with_reversal = || topic(&comment).first().is_some_and(|word| REVERSAL_WORDS.contains(word));
        *marker = match *marker {
            Some(Marker::PlainDown) if has_tool_down => None,
            None | Some(Marker::PossibleDown | Marker::LikelyDown) if has_down => None,
            None | Some(Marker::PossibleDown) if is_paired() => Some(Marker::LikelyDown),
            Some(Marker::PossibleDown) if has_plain_up && names_reversal(&comment) => Some(Marker::LikelyDown),
            None if has_plain_up && starts_with_reversal() => Some(Marker::PossibleDown),
            other => other,
        };
    }
    markers
}

/// A comment in lower case, with single spaces and without its delimiters.
fn content(comment: &SqlToken<'_>) -> String {
    let text = comment.text.trim_matches(|c: char| c.is_whitespace() || "-#/*".contains(c));
    text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

fn words(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect()
}

/// The words that say what a heading is about. `to roll back the script` gives `rollback` and `the`.
fn topic(text: &str) -> Vec<&str> {
    let mut words = words(text);
    words.retain(|word| !HEADING_WORDS.contains(word));
    let words = words.strip_prefix(&["to"]).unwrap_or(&words);
    words.strip_prefix(&["roll", "back"]).map_or_else(|| words.to_vec(), |rest| [&["rollback"][..], rest].concat())
}

/// Whether the text says no more than "down" or "rollback".
fn names_reversal(text: &str) -> bool {
    let topic = topic(text);
    !topic.is_empty() && topic.iter().all(|word| REVERSAL_WORDS.contains(word) || ["down", "downs"].contains(word))
}

/// The `X` of `X up` or `X down`.
fn prefix_of(comment: &str, direction: &str) -> Option<String> {
    words(comment).strip_suffix(&[direction]).map(|prefix| prefix.join(" "))
}

/// The words after the prefix of dbmate, goose, sql-migrate or rambler.
fn tool_words(comment: &str) -> Option<Vec<&str>> {
    ["migrate:", "+goose ", "+migrate ", "rambler "].iter().find_map(|prefix| comment.strip_prefix(prefix)).map(words)
}

/// What a comment is by its own text.
fn marker(token: &SqlToken<'_>) -> Option<Marker> {
    if token.kind != TokenKind::Comment {
        return None;
    }
    let comment = content(token);
    if let Some([direction, options @ ..]) = tool_words(&comment).as_deref() {
        let is_exact = matches!(options, [] | ["notransaction"] | ["transaction", "true" | "false"]);
        match *direction {
            "up" => return Some(if is_exact { Marker::ToolUp } else { Marker::PossibleUp }),
            "down" => return Some(if is_exact { Marker::ToolDown } else { Marker::LikelyDown }),
            _ => {}
        }
    }
    let is_line = token.starts_line && !token.text.starts_with("/*");
    // The text before an explanation, as in `Rollback: drop the table`.
    let label = comment.split([':', '(', ',']).next().and_then(|label| label.split(" - ").next()).unwrap_or_default();
    Some(match words(&comment)[..] {
        ["ups"] if is_line && comment.contains('!') => Marker::ToolUp,
        ["downs"] if is_line && comment.contains('!') => Marker::ToolDown,
        ["down", "migration"] if is_line => Marker::ToolDown,
        ["undo"] if comment.contains('@') => Marker::DownToEnd,
        ["create", "above", "drop", "below"] => Marker::DownToEnd,
        ["up"] | ["up", "migration"] | ["migrate", "up"] => Marker::PlainUp,
        ["down" | "downs"] | ["down", "migration"] | ["migrate", "down"] => Marker::PlainDown,
        _ if comment.contains("!downs") => Marker::LikelyDown,
        _ if comment.starts_with("up migration") || comment.starts_with("!ups") => Marker::PossibleUp,
        _ if topic(&comment) == ["up"] || topic(label) == ["up"] => Marker::PossibleUp,
        _ if names_reversal(&comment) || names_reversal(label) || comment.starts_with("@undo") => Marker::PossibleDown,
        ["down", second, ..] if HEADING_WORDS.contains(&second) => Marker::PossibleDown,
        ["create", "above", "drop", "below", ..] => Marker::PossibleDown,
        // Another tool's prefix, as in `-- db:down` or `-- +mig Down`.
        _ if matches!(topic(&comment)[..], [_, "down"])
            && (comment.contains(':') || comment.starts_with(['+', '@', '!'])) =>
        {
            Marker::PossibleDown
        }
        _ => return None,
    })
}

fn starts_with_commented_sql(tokens: &[SqlToken<'_>]) -> bool {
    tokens.iter().take_while(|token| token.kind == TokenKind::Comment).any(|comment| content(comment).ends_with(';'))
}

/// The notations of sqlx, Atlas, tern, dbmate and sql-migrate.
fn disables_transaction(comment: &str) -> bool {
    let has_option = |marker, option| comment.strip_prefix(marker).is_some_and(|rest: &str| rest.contains(option));
    ["no-transaction", "atlas:txmode none", "tern: disable-tx"].contains(&comment)
        || has_option("migrate:up ", "transaction:false")
        || has_option("+migrate up ", "notransaction")
}
