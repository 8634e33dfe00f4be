//! Tables and colours. Colour follows meaning and never stands alone; it is off when piped or when NO_COLOR is set.

use std::io::{self, Write as _};

use anstyle::{AnsiColor, Style};
use serde::Serialize;
pub(crate) use sprag_api::args::is_control;
use sprag_api::{time::Time, view::Listing};
use sprag_core::{
    excerpt::{MAX_ERROR_BYTES, excerpt},
    outcome::Outcome,
};

use crate::{
    cli::id::quote,
    failure::{Exit, Failure},
};

pub(crate) const ERROR: Style = AnsiColor::Red.on_default().bold();
pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default();
pub(crate) const WAITING: Style = AnsiColor::Yellow.on_default();
pub(crate) const FAINT: Style = Style::new().dimmed();
pub(crate) const PLAIN: Style = Style::new();

pub(crate) fn of_outcome(outcome: Outcome) -> Style {
    match outcome {
        Outcome::Completed => GOOD,
        Outcome::Failed | Outcome::DeadLettered => BAD,
        Outcome::Pending | Outcome::Deferred | Outcome::Handoff => WAITING,
        Outcome::Skipped | Outcome::Unsupported => FAINT,
    }
}

/// Prints a warning on stderr.
pub(crate) fn warn(text: &str) {
    anstream::eprintln!("{WAITING}warning:{WAITING:#} {}", safe(text));
}

/// Says that something was done and is not in the audit trail.
pub(crate) fn unaudited(why: Option<&str>) {
    if let Some(why) = why {
        warn(&format!("the action succeeded but is not in the audit log: {why}"));
    }
}

/// One cell: its text and what it means.
pub(crate) struct Cell(pub String, pub Style);

impl<T: ToString> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or_else(empty_cell, cell)
    }
}

pub(crate) fn empty_cell() -> Cell {
    Cell("-".to_owned(), FAINT)
}

pub(crate) fn cell(value: impl ToString) -> Cell {
    Cell(one_line(&value.to_string()), PLAIN)
}

/// The longest id or state key that Sprag accepts has this many characters.
const LONGEST_ID: usize = 1_024;

/// An id as one shell word. Only a text that is too long to be a valid id, as in a dead letter, is shortened.
pub(crate) fn id(text: &str) -> String {
    if text.chars().nth(LONGEST_ID).is_some() { quote(&excerpt(text, WIDEST + 16)) } else { quote(text) }
}

/// An error's text, with control characters replaced and very long lines shortened.
pub(crate) fn error_text(text: &str) -> String {
    safe(&text.split('\n').map(|line| excerpt(line, MAX_ERROR_BYTES)).collect::<Vec<_>>().join("\n"))
}

/// A value that commands accept as an argument.
pub(crate) fn id_cell(value: impl AsRef<str>) -> Cell {
    Cell(id(value.as_ref()), PLAIN)
}

pub(crate) fn optional_id_cell(value: Option<impl AsRef<str>>) -> Cell {
    value.map_or_else(empty_cell, id_cell)
}

pub(crate) fn time(at: impl Into<Option<Time>>) -> Cell {
    let Some(at): Option<Time> = at.into() else { return empty_cell() };
    // To the second: the rest is in --json.
    let text = at.to_string();
    Cell(format!("{} {}", &text[..10.min(text.len())], text.get(11..19).unwrap_or_default()), FAINT)
}

/// A column's heading, and how to get its cell from a row.
pub(crate) type Column<T> = (&'static str, fn(&T) -> Cell);

/// A cell is cut beyond this; `--json` has all of it.
const WIDEST: usize = 64;

/// Aligns rows of cells under their headings.
pub(crate) fn format_table(headings: &[&str], mut rows: Vec<Vec<Cell>>) -> String {
    rows.insert(0, headings.iter().map(|heading| Cell(heading.to_string(), PLAIN.bold())).collect());
    let mut widths = vec![0_usize; headings.len()];
    for row in &mut rows {
        for (cell, width) in row.iter_mut().zip(&mut widths) {
            cell.0 = cell.0.replace(is_control, " ");
            *width = cell.0.chars().count().min(WIDEST).max(*width);
        }
    }
    let mut table = String::new();
    for row in &rows {
        for (index, (Cell(text, style), width)) in row.iter().zip(&widths).enumerate() {
            let padding = if index + 1 == row.len() { 0 } else { width.saturating_sub(text.chars().count()) + 2 };
            table += &format!("{style}{text}{style:#}{}", " ".repeat(padding));
        }
        table.push('\n');
    }
    table.trim_end().to_owned()
}

pub(crate) fn table<T>(items: &[T], columns: &[Column<T>]) -> Result<(), Failure> {
    let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    let rows = items.iter().map(|item| columns.iter().map(|(_, cell_of)| cell_of(item)).collect());
    line(&format_table(&headings, rows.collect()))
}

/// A text that cannot move the cursor, colour the screen or fill it.
pub(crate) fn one_line(text: &str) -> String {
    let clean = text.replace(is_control, " ");
    if clean.chars().count() <= WIDEST {
        return clean;
    }
    clean.chars().take(WIDEST - 1).chain(['…']).collect()
}

/// The same for text of several lines: line breaks stay.
pub(crate) fn safe(text: &str) -> String {
    text.replace("\r\n", "\n").replace(|c| is_control(c) && c != '\n' && c != '\t', "\u{fffd}")
}

/// Escapes the control characters that JSON allows unescaped. The value stays the same.
pub(crate) fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if c > ' ' && is_control(c) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|error| Failure::failed(error.to_string()))?;
    line(&escape_json(&text))
}

/// One line of JSON Lines.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), Failure> {
    line(&escape_json(&serde_json::to_string(value).map_err(|error| Failure::failed(error.to_string()))?))
}

/// A line on stdout. A reader that has gone away ends the verb quietly, as with any filter.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    match writeln!(anstream::stdout().lock(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        other => other.map_err(|error| Failure::failed(format!("cannot write the result: {error}"))),
    }
}

/// Writes bytes to stdout unchanged. A closed pipe is not an error.
pub(crate) fn raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other.map_err(|error| Failure::failed(format!("cannot write the result: {error}"))),
    }
}

/// Ends a command with `value` as JSON, or else with `text` on stdout.
pub(crate) fn result(as_json: bool, value: &impl Serialize, text: &str) -> Result<Exit, Failure> {
    let written = if as_json { json(value) } else { line(text) };
    written.map(|()| Exit::Done)
}

/// Like [`result`], but `text` is only a confirmation and goes to stderr.
pub(crate) fn confirm(as_json: bool, value: &impl Serialize, text: &str) -> Result<Exit, Failure> {
    if as_json {
        json(value)?;
    } else {
        anstream::eprintln!("{text}");
    }
    Ok(Exit::Done)
}

/// A listing as JSON or as a table, and how to get what follows.
pub(crate) fn listing<T: Serialize>(
    listing: &Listing<T>,
    as_json: bool,
    nothing: &str,
    columns: &[Column<T>],
) -> Result<(), Failure> {
    if as_json {
        return json(listing);
    }
    if listing.items.is_empty() {
        anstream::eprintln!("{nothing}");
        return Ok(());
    }
    table(&listing.items, columns)?;
    if let Some(next) = &listing.next {
        anstream::eprintln!("next page: --after {}", quote(next));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_move_the_cursor() {
        assert_eq!(one_line("a\u{1b}[31mb\nc"), "a [31mb c");
        assert_eq!(one_line(&"x".repeat(100)).chars().count(), WIDEST);
    }

    #[test]
    fn only_impossible_ids_and_long_error_lines_are_shortened() {
        assert_eq!(id(&"é".repeat(LONGEST_ID)), "é".repeat(LONGEST_ID));
        let ends = "s".repeat(20);
        assert_eq!(id_cell("s".repeat(100_000)).0, format!("'{ends}…(99960 bytes cut)…{ends}'"));
        let lines = "a finding\n".repeat(1_000);
        assert_eq!(error_text(&lines), lines);
        assert!(error_text(&"x".repeat(100_000)).len() <= MAX_ERROR_BYTES);
    }

    #[test]
    fn columns_line_up() {
        let rows = vec![vec![cell("first"), cell("x"), cell("1")], vec![cell("é"), empty_cell(), cell("2")]];
        let text = format_table(&["a", "long head", "z"], rows);
        let text = anstream::adapter::strip_str(&text).to_string();
        let columns: Vec<usize> =
            text.lines().map(|line| line.chars().position(|c| "z12".contains(c)).expect("the last column")).collect();
        assert!(columns.iter().all(|column| *column == columns[0]), "{text}");
    }
}
