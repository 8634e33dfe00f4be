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

use crate::{cli::id::quote, failure::Failure};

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
        anstream::eprintln!(
            "{WAITING}warning:{WAITING:#} the action succeeded but is not in the audit log: {}",
            safe(why)
        );
    }
}

/// One cell: its text and what it means.
pub(crate) struct Cell(pub String, pub Style);

impl<T: ToString> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        match value {
            Some(value) => cell(value),
            None => Self("-".to_owned(), FAINT),
        }
    }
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
    value.map_or_else(|| Cell::from(None::<&str>), id_cell)
}

pub(crate) fn time(at: Time) -> Cell {
    // To the second: the rest is in --json.
    let text = at.to_string();
    Cell(format!("{} {}", &text[..10.min(text.len())], text.get(11..19).unwrap_or_default()), FAINT)
}

/// Rows under their heads, in columns.
pub(crate) struct Table {
    heads: &'static [&'static str],
    rows: Vec<Vec<Cell>>,
}

/// A cell is cut beyond this; `--json` has all of it.
const WIDEST: usize = 64;

impl Table {
    pub(crate) fn new(heads: &'static [&'static str]) -> Self {
        Self { heads, rows: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn row(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.heads.len());
        self.rows.push(cells);
    }

    pub(crate) fn write(mut self, out: &mut impl io::Write) -> io::Result<()> {
        let mut widths: Vec<usize> = self.heads.iter().map(|head| head.chars().count()).collect();
        for row in &mut self.rows {
            for (cell, width) in row.iter_mut().zip(&mut widths) {
                cell.0 = cell.0.replace(is_control, " ");
                *width = (*width).max(cell.0.chars().count().min(WIDEST));
            }
        }
        let heads = self.heads.iter().map(|head| Cell(head.to_string(), Style::new().bold())).collect();
        for row in std::iter::once(heads).chain(self.rows) {
            let last = row.len() - 1;
            for (index, (Cell(text, style), width)) in row.iter().zip(&widths).enumerate() {
                let padding = if index == last { 0 } else { width.saturating_sub(text.chars().count()) + 2 };
                write!(out, "{style}{text}{style:#}{}", " ".repeat(padding))?;
            }
            writeln!(out)?;
        }
        Ok(())
    }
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

/// A listing as JSON or as a table, and how to get what follows.
pub(crate) fn listing<T: Serialize>(
    listing: &Listing<T>,
    as_json: bool,
    nothing: &str,
    heads: &'static [&'static str],
    row: impl Fn(&T) -> Vec<Cell>,
) -> Result<(), Failure> {
    if as_json {
        return json(listing);
    }
    if listing.items.is_empty() {
        anstream::eprintln!("{nothing}");
        return Ok(());
    }
    let mut table = Table::new(heads);
    listing.items.iter().for_each(|item| table.row(row(item)));
    let mut text = Vec::new();
    table.write(&mut text).map_err(|error| Failure::failed(error.to_string()))?;
    line(String::from_utf8_lossy(&text).trim_end())?;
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
        let mut table = Table::new(&["a", "long head", "z"]);
        table.row(vec![cell("first"), cell("x"), cell("1")]);
        table.row(vec![cell("é"), Cell::from(None::<String>), cell("2")]);
        let mut text = Vec::new();
        table.write(&mut text).expect("written");
        let text = String::from_utf8(text).expect("text");
        let text = anstream::adapter::strip_str(&text).to_string();
        let columns: Vec<usize> =
            text.lines().map(|line| line.chars().position(|c| "z12".contains(c)).expect("the last column")).collect();
        assert!(columns.iter().all(|column| *column == columns[0]), "{text}");
    }
}
