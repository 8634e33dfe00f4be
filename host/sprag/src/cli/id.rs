//! Prints ids so that they can be pasted into a command. [`sprag_api::args::parse_id`] reads them back.
//!
//! Senders choose ids, so an id can hold anything. One with spaces or shell syntax is printed in single quotes. One
//! that cannot be shown or passed as an argument is first escaped as a JSON string.

use sprag_api::args::needs_escaping;

use crate::output::escape_json;

/// The id as one shell word.
pub(crate) fn quote(id: &str) -> String {
    let word = if needs_escaping(id) { escape_json(&serde_json::Value::from(id).to_string()) } else { id.to_owned() };
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "-_./:@%+=,#~".contains(c));
    if is_plain && !word.starts_with(['#', '~', '=']) { word } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::output::is_control;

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
