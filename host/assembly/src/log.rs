//! Log formatting. Senders choose ids, types and error texts, so no value may start a line, forge a field, control a
//! terminal or flood the log.

use std::{borrow::Cow, fmt::Write as _, io};

use sprag_core::excerpt::excerpt;
use tracing_subscriber::{
    field::MakeExt as _,
    fmt::{FormatFields, format::debug_fn},
};

/// A longer field is shortened. Error texts and the lines that handlers log normally fit.
const MAX_FIELD: usize = 10_000;

/// Control characters, Unicode line separators and bidirectional overrides.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, replacement: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    text.chars().map(|it| if needs_escape(it) { replacement(it) } else { it.to_string() }).collect()
}

/// Whether a value is one quoted string, as `Debug` prints it.
fn is_quoted(text: &str) -> bool {
    let Some(rest) = text.strip_prefix('"') else { return false };
    let mut characters = rest.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '"' => return characters.next().is_none(),
            _ => {}
        }
    }
    false
}

/// Whether a value can be written as it is. This is true of the ids in each message's line, and quicker to check.
fn is_plain(text: &str) -> bool {
    let unquoted = match text.as_bytes() {
        [b'"', inner @ .., b'"'] => inner,
        all => all,
    };
    text.len() <= MAX_FIELD
        && unquoted.iter().all(|byte| matches!(byte, b' ' | b'!' | b'#'..=b'<' | b'>'..=b'[' | b']'..=b'~'))
}

/// Formats the fields of events and spans for the human-readable log.
pub fn human_fields() -> impl for<'writer> FormatFields<'writer> + Send + Sync + 'static {
    debug_fn(|writer, field, value| {
        let mut whole = String::with_capacity(128);
        write!(whole, "{value:?}")?;
        let name = field.name().strip_prefix("r#").unwrap_or(field.name());
        if name != "message" && is_plain(&whole) {
            return [name, "=", &whole].into_iter().try_for_each(|part| writer.write_str(part));
        }
        let text = excerpt(&whole, MAX_FIELD);
        let escaped = escape(&text, |character| character.escape_debug().to_string());
        let is_ambiguous = text.contains(['=', '"']) || escaped != text;
        match name {
            "message" => writer.write_str(&escaped),
            name if is_ambiguous && !is_quoted(&text) => write!(writer, "{name}={text:?}"),
            name => write!(writer, "{name}={escaped}"),
        }
    })
    .delimited(" ")
}

fn shorten_strings(value: &mut serde_json::Value) {
    match value {
        serde_json::Value::String(text) => *text = excerpt(text, MAX_FIELD).into_owned(),
        serde_json::Value::Array(items) => items.iter_mut().for_each(shorten_strings),
        serde_json::Value::Object(fields) => fields.values_mut().for_each(shorten_strings),
        _ => {}
    }
}

/// Escapes the unsafe characters that JSON allows in strings. The subscriber writes one whole record per call.
pub struct JsonWriter<W>(pub W);

impl<W: io::Write> io::Write for JsonWriter<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let mut text = String::from_utf8_lossy(record);
        if record.len() > MAX_FIELD
            && let Ok(mut fields) = serde_json::from_slice(record)
        {
            shorten_strings(&mut fields);
            text = fields.to_string().into();
        }
        let line = escape(text.trim_end_matches('\n'), |character| format!("\\u{:04x}", u32::from(character)));
        self.0.write_all(format!("{line}\n").as_bytes())?;
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn plain_values_need_no_escape_or_quotes() {
        assert!(is_plain("order-1") && is_plain("\"order 1\""));
        for character in (0..=0x2100).filter_map(char::from_u32) {
            for text in [format!("{character}"), format!("\"{character}\""), format!("\"a{character}")] {
                let is_ambiguous = text.contains(['=', '"']) && !is_quoted(&text);
                assert!(!is_plain(&text) || !is_ambiguous && !text.contains(needs_escape), "{text:?}");
            }
        }
    }

    #[test]
    fn a_shortened_json_record_is_still_json() {
        let record = serde_json::json!({ "level": "WARN", "span": { "session": "\"".repeat(100_000) } });
        let mut writer = JsonWriter(Vec::new());
        writer.write_all(format!("{record}\n").as_bytes()).unwrap();
        let written: serde_json::Value = serde_json::from_slice(&writer.0).unwrap();
        assert_eq!(written["level"], "WARN");
        assert_eq!(written["span"]["session"], format!("{0}…(90040 bytes cut)…{0}", "\"".repeat(4_980)));
    }
}
