//! Shortens text that quotes a sender's input, for errors and logs.

use std::borrow::Cow;

/// The longest error message that is shown whole, in bytes.
pub const MAX_ERROR_BYTES: usize = 2_000;

/// Replaces the middle of a text longer than `max` bytes with the number of bytes removed. The end is kept because an
/// error usually gives its advice after the value that it quotes.
pub fn excerpt(text: &str, max: usize) -> Cow<'_, str> {
    if text.len() <= max {
        return Cow::Borrowed(text);
    }
    // Leaves room for the marker, so that a second call changes nothing.
    let kept = max.saturating_sub(40) / 2;
    let (head, tail) = (text.floor_char_boundary(kept), text.ceil_char_boundary(text.len() - kept));
    Cow::Owned(format!("{}…({} bytes cut)…{}", &text[..head], tail - head, &text[tail..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_keeps_both_ends_and_counts_the_rest() {
        assert_eq!(excerpt(&"é".repeat(25), 50), "é".repeat(25));
        let text = format!("ab{}yz", "é".repeat(1_000));
        assert_eq!(excerpt(&text, 50), "abé…(1996 bytes cut)…éyz");
        assert_eq!(excerpt(&excerpt(&text, 100), 100), excerpt(&text, 100));
    }
}
