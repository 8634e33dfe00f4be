//! The results of commands: tables, JSON and lines on stdout.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use anstyle::Style;
use serde::Serialize;
use sprag_api::{time::Time, view::Listing};
use sprag_assembly::{
    failure::{Exit, Failure},
    terminal::{FAINT, PLAIN, WIDEST, escape_json, id, is_control, one_line, quote, warn},
};

/// Warns if the host could not write an action to the audit log.
pub(crate) fn unaudited(error: Option<&str>) {
    if let Some(error) = error {
        warn(&format!("the action succeeded but is not in the audit log: {error}"));
    }
}

/// A table cell's text and style.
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

/// A value that commands accept as an argument.
pub(crate) fn id_cell(value: impl AsRef<str>) -> Cell {
    Cell(id(value.as_ref()), PLAIN)
}

pub(crate) fn optional_id_cell(value: Option<impl AsRef<str>>) -> Cell {
    value.map_or_else(empty_cell, id_cell)
}

pub(crate) fn time(at: impl Into<Option<Time>>) -> Cell {
    let Some(at): Option<Time> = at.into() else { return empty_cell() };
    // Only --json shows fractions of a second.
    let text = at.to_string();
    Cell(format!("{} {}", &text[..10.min(text.len())], text.get(11..19).unwrap_or_default()), FAINT)
}

/// A duration in its largest unit, such as `40 ms`, `5 min` or `2 days`.
pub(crate) fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        1..10 => format!("{:.1} s", duration.as_secs_f64()),
        seconds @ 10..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// How long ago something began, by this machine's clock.
pub(crate) fn age(since: Time) -> String {
    duration(sprag_clock::now().since(since.0))
}

/// Begins a section of a longer output.
pub(crate) fn heading(text: &str) -> Result<(), Failure> {
    let bold = PLAIN.bold();
    line(&format!("\n{bold}{text}{bold:#}"))
}

/// A column's heading, and how to get its cell from a row.
pub(crate) type Column<T> = (&'static str, fn(&T) -> Cell);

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

pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|error| Failure::failed(error.to_string()))?;
    line(&escape_json(&text))
}

/// One line of JSON Lines.
pub(crate) fn json_line(value: &impl Serialize) -> Result<(), Failure> {
    line(&escape_json(&serde_json::to_string(value).map_err(|error| Failure::failed(error.to_string()))?))
}

/// Writes a line to stdout. A closed pipe ends the command without an error.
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

/// Prints a listing as JSON, or as a table with the cursor of the next page.
pub(crate) fn listing<T: Serialize>(
    listing: &Listing<T>,
    as_json: bool,
    if_empty: &str,
    columns: &[Column<T>],
) -> Result<(), Failure> {
    if as_json {
        return json(listing);
    }
    if !listing.items.is_empty() {
        table(&listing.items, columns)?;
    } else if listing.next.is_some() {
        anstream::eprintln!("no match on this page; the search is not complete");
    } else {
        anstream::eprintln!("{if_empty}");
    }
    if let Some(next) = &listing.next {
        anstream::eprintln!("next page: --after {}", quote(next));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_shortens_an_impossible_id() {
        let ends = "s".repeat(20);
        assert_eq!(id_cell("s".repeat(100_000)).0, format!("'{ends}…(99960 bytes cut)…{ends}'"));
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
