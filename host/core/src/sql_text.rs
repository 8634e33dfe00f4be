//! Finds the end of a comment or quoted token in SQL, for the migration lexer and the guards of handlers' statements.
//!
//! Each function takes text that starts with the token and returns its length in bytes, or `None` if it is
//! unterminated.

/// The opening character has one byte. A doubled closing character stands for itself.
pub fn quoted_length(text: &str, closing: u8, backslash_escapes: bool) -> Option<usize> {
    let (bytes, mut at) = (text.as_bytes(), 1);
    loop {
        let byte = *bytes.get(at)?;
        if byte == closing && bytes.get(at + 1) != Some(&closing) {
            return Some(at + 1);
        }
        at += if byte == closing || backslash_escapes && byte == b'\\' { 2 } else { 1 };
    }
}

/// For a `/* */` comment.
pub fn comment_length(text: &str, nests: bool) -> Option<usize> {
    let (mut depth, mut at) = (1, 2);
    loop {
        match text.as_bytes().get(at..at + 2)? {
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            b"/*" if nests => (depth, at) = (depth + 1, at + 2),
            _ => at += 1,
        }
    }
}
