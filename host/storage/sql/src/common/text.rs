//! Texts in columns.
//!
//! PostgreSQL's `text` holds every character but U+0000, and ids and error texts may hold that too. It is written as U+10FFFF and `0`, and
//! U+10FFFF, which no text means anything by, as itself and `1`: a text without either, that is every usual one, stands in the table as it is. The
//! start of a text stays the start of what is written for it.

use std::borrow::Cow;

const MARK: char = '\u{10FFFF}';
const ESCAPED_NUL: &str = "\u{10FFFF}0";
const ESCAPED_MARK: &str = "\u{10FFFF}1";

/// A text on its way into a column or out of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Text<S>(pub S);

pub fn written(text: &str) -> Cow<'_, str> {
    if !text.contains(['\0', MARK]) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.replace(MARK, ESCAPED_MARK).replace('\0', ESCAPED_NUL))
}

pub fn read(text: &str) -> String {
    if !text.contains(MARK) {
        return text.to_owned();
    }
    text.replace(ESCAPED_NUL, "\0").replace(ESCAPED_MARK, &MARK.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_comes_back_and_no_two_are_alike() {
        let texts =
            ["", "usual", "\0", "a\0b", "\u{10FFFF}", "\u{10FFFF}0", "\u{10FFFF}1", "\0\0\u{10FFFF}\0", "0", "1"];
        for text in texts {
            assert_eq!(read(&written(text)), text, "{text:?}");
            assert!(!written(text).contains('\0'));
            for other in texts {
                assert_eq!(written(text) == written(other), text == other, "{text:?} {other:?}");
                assert_eq!(written(text).starts_with(&*written(other)), text.starts_with(other), "{text:?} {other:?}");
            }
        }
    }
}
