//! Colours and safe text for a terminal, for both commands and a running host.
//!
//! A colour never carries meaning alone. Colours are off in a pipe, and when NO_COLOR is set.

use anstyle::{AnsiColor, Style};
pub use sprag_api::args::is_control;
use sprag_api::args::needs_escaping;
use sprag_core::{
    excerpt::{MAX_ERROR_BYTES, excerpt},
    outcome::Outcome,
};

/// The most characters that [`one_line`] keeps. `--json` has the whole text.
pub const WIDEST: usize = 64;

pub const ERROR: Style = AnsiColor::Red.on_default().bold();
pub const GOOD: Style = AnsiColor::Green.on_default();
pub const BAD: Style = AnsiColor::Red.on_default();
pub const WAITING: Style = AnsiColor::Yellow.on_default();
pub const FAINT: Style = Style::new().dimmed();
pub const PLAIN: Style = Style::new();

pub fn of_outcome(outcome: Outcome) -> Style {
    match outcome {
        Outcome::Completed => GOOD,
        Outcome::Failed | Outcome::DeadLettered => BAD,
        Outcome::Pending | Outcome::Deferred | Outcome::Handoff => WAITING,
        Outcome::Skipped | Outcome::Unsupported => FAINT,
    }
}

/// Prints a warning on stderr.
pub fn warn(text: &str) {
    anstream::eprintln!("{WAITING}warning:{WAITING:#} {}", safe(text));
}

/// The id as one shell word, which [`sprag_api::args::parse_id`] reads back.
///
/// Senders choose ids, so an id can hold anything. One with spaces or shell syntax is printed in single quotes. One
/// that cannot be shown or passed as an argument is first escaped as a JSON string.
pub fn quote(id: &str) -> String {
    let word = if needs_escaping(id) { escape_json(&serde_json::Value::from(id).to_string()) } else { id.to_owned() };
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "-_./:@%+=,#~".contains(c));
    if is_plain && !word.starts_with(['#', '~', '=']) { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// The longest id or state key that Sprag accepts has this many characters.
const LONGEST_ID: usize = 1_024;

/// An id as one shell word. Only a text that is too long to be a valid id, as in a dead letter, is shortened.
pub fn id(text: &str) -> String {
    if text.chars().nth(LONGEST_ID).is_some() { quote(&excerpt(text, WIDEST + 16)) } else { quote(text) }
}

/// An error's text, with control characters replaced and very long lines shortened.
pub fn error_text(text: &str) -> String {
    safe(&text.split('\n').map(|line| excerpt(line, MAX_ERROR_BYTES)).collect::<Vec<_>>().join("\n"))
}

/// A text that cannot move the cursor, colour the screen or fill it.
pub fn one_line(text: &str) -> String {
    let clean = text.replace(is_control, " ");
    if clean.chars().count() <= WIDEST {
        return clean;
    }
    clean.chars().take(WIDEST - 1).chain(['…']).collect()
}

/// Replaces control characters, except line breaks and tabs.
pub fn safe(text: &str) -> String {
    text.replace("\r\n", "\n").replace(|c| is_control(c) && c != '\n' && c != '\t', "\u{fffd}")
}

/// Escapes the control characters that JSON allows unescaped. The value stays the same.
pub fn escape_json(json: &str) -> String {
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

#[cfg(test)]
mod tests {
    use std::process::Command;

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
        assert_eq!(id(&"s".repeat(100_000)), format!("'{ends}…(99960 bytes cut)…{ends}'"));
        let lines = "a finding\n".repeat(1_000);
        assert_eq!(error_text(&lines), lines);
        assert!(error_text(&"x".repeat(100_000)).len() <= MAX_ERROR_BYTES);
    }

    #[test]
    fn printed_ids_survive_a_shell() {
        let awkward = ["a b ", "it's", "$HOME", "*", "#1", "~", "-7", "a\n\0b", "\u{9b}\u{202e}", r#""a""#, r#""-a""#];
        for id in awkward {
            let word = quote(id);
            assert!(!word.chars().any(is_control), "{word:?}");
            let shell = Command::new("sh").args(["-c", &format!("printf %s {word}")]).output().unwrap();
            let argument = String::from_utf8(shell.stdout).unwrap();
            assert!(!argument.starts_with('-'), "{argument}");
            assert_eq!(sprag_api::args::parse_id::<String>(&argument).unwrap(), id);
        }
        for plain in ["order-17", "shop/billing#4", "a~0123456789abcdef", "Müller"] {
            assert_eq!(quote(plain), plain);
        }
    }
}
