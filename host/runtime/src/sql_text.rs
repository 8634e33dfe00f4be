//! The text by which two executions of a statement are compared.

use sprag_core::sql::Statement;

/// A statement's text without the directive `--sprag:timeout`, whose value differs between executions.
pub fn text_without_timeout(statement: &Statement) -> &str {
    match statement.text.rsplit_once("\n--sprag:timeout=") {
        Some((text, milliseconds)) if statement.mode.is_text() && milliseconds.parse::<u32>().is_ok() => text,
        _ => &statement.text,
    }
}
