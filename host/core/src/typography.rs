//! Names the invisible and typographic characters that get into a TOML file when text is pasted from a document.
//!
//! The TOML parser reports them as something else, such as a missing quote, in a line that looks correct.

use std::ops::Range;

/// Extends a parser's error at `offset`, if its line has such a character.
pub fn explain_error(text: &str, offset: usize, message: &str) -> String {
    let start = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |newline| newline + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    let Some((code, name, replacement)) = find(line) else { return message.to_owned() };
    let fix = replacement.map_or("delete it".to_owned(), |replacement| format!("replace it with {replacement}"));
    format!("{message} (the line contains U+{code:04X}, {name}; outside a string, {fix})")
}

/// Extends an error about the value at `span`, if that is a string with such a character.
pub fn annotate(text: &str, span: Range<usize>, message: &str) -> String {
    match text.get(span).filter(|value| value.starts_with(['"', '\''])).and_then(find) {
        Some((code, name, _)) => format!("{message} (the text contains U+{code:04X}, {name})"),
        None => message.to_owned(),
    }
}

/// The code, name and replacement of the first such character.
fn find(text: &str) -> Option<(u32, &'static str, Option<&'static str>)> {
    text.chars().find_map(|character| describe(character).map(|(name, fix)| (character.into(), name, fix)))
}

/// A character's name and its replacement, if it is invisible or resembles an ASCII character.
fn describe(character: char) -> Option<(&'static str, Option<&'static str>)> {
    const SPACE: Option<&str> = Some("an ordinary space");
    Some(match character {
        ' ' | '\t' | '\n' | '\r' => return None,
        '\u{a0}' => ("no-break space", SPACE),
        '\u{202f}' => ("narrow no-break space", SPACE),
        '\u{3000}' => ("ideographic space", SPACE),
        '\u{85}' | '\u{2028}' | '\u{2029}' => ("Unicode line separator", Some("an ordinary line break")),
        '\u{ad}' => ("soft hyphen", None),
        '\u{200b}' => ("zero-width space", None),
        '\u{feff}' => ("byte order mark", None),
        '\u{200c}' | '\u{200d}' | '\u{2060}'..='\u{2064}' | '\u{fe00}'..='\u{fe0f}' => ("zero-width character", None),
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            ("text direction mark", None)
        }
        '\u{ab}' | '\u{bb}' | '\u{201c}'..='\u{201f}' | '\u{2033}' => ("typographic quote", Some("\"")),
        '\u{b4}' | '\u{2018}'..='\u{201b}' | '\u{2032}' => ("typographic quote", Some("'")),
        '\u{2010}'..='\u{2015}' => ("typographic dash", Some("-")),
        '\u{2212}' => ("minus sign", Some("-")),
        '\u{2026}' => ("ellipsis", Some("the omitted text")),
        '\u{ff01}'..='\u{ff5e}' => ("full-width character", Some("its ASCII form")),
        _ if character.is_control() => ("control character", None),
        _ if character.is_whitespace() => ("typographic space", SPACE),
        _ => return None,
    })
}
