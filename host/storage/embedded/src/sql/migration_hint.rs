//! Advice for PostgreSQL migrations that SQLite cannot parse.

/// What to write instead, given the text before a syntax error and the text from the error on.
pub(crate) fn migration_hint(before: &str, after: &str) -> String {
    let mut words = before.split_whitespace().rev().map(str::to_ascii_lowercase);
    let (last, second_last) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let is_identity = after.split_whitespace().take(2).any(|word| word.to_ascii_lowercase().starts_with("identity"));
    let advice = if after.starts_with('(') && second_last == "default" {
        format!("put the call in parentheses, as in DEFAULT ({last}()), or ")
    } else if is_identity {
        "declare the column as SERIAL or BIGSERIAL instead of an identity, or ".to_owned()
    } else if after.starts_with(':') {
        "leave out the cast or ".to_owned()
    } else {
        String::new()
    };
    format!("if this is PostgreSQL syntax that SQLite lacks, {advice}add a .sqlite.sql variant of the file")
}
