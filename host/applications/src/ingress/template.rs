//! Text with `{placeholders}`.

use super::error::SettingError;

/// Splits `text` into literals and placeholders, and converts each.
pub(super) fn parse<T>(
    text: &str,
    literal: impl Fn(String) -> T,
    placeholder: impl Fn(&str) -> Result<T, SettingError>,
) -> Result<Vec<T>, SettingError> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}').ok_or_else(|| SettingError::UnclosedBrace(text.to_owned()))?;
        parts.extend([literal(before.to_owned()), placeholder(name)?]);
        rest = after;
    }
    parts.push(literal(rest.to_owned()));
    Ok(parts)
}
