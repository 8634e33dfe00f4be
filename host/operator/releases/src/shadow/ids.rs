//! Replaces ids with `*`, so that the same difference in many messages forms one group.

/// For state keys, URLs, and texts that contain them. An id is the session, a query value, or a word with a digit.
pub(crate) fn fold_subject(text: &str, session: Option<&str>) -> String {
    let text = session.map_or_else(|| text.to_owned(), |session| fold_session(text, session));
    let fold_token = |token: &str| {
        let Some((scheme, rest)) = token.split_once("://") else { return fold(token, is_id) };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let mut url = format!("{scheme}://{host}{}", fold(path, is_id));
        for (index, parameter) in query.split_terminator('&').enumerate() {
            url.push(if index == 0 { '?' } else { '&' });
            url += &parameter.split_once('=').map_or_else(|| fold(parameter, is_id), |(name, _)| format!("{name}=*"));
        }
        url
    };
    text.split(' ').map(fold_token).collect::<Vec<_>>().join(" ")
}

/// For JSON paths, in which names such as `line2` and `sha256` are more common than ids.
pub(crate) fn fold_field(path: &str) -> String {
    fold(path, |word| word.starts_with(|c: char| c.is_ascii_digit()) || digits(word) > 4 || is_long_hex(word))
}

fn is_id(word: &str) -> bool {
    let is_version = word.len() == 2 && word.starts_with('v');
    (digits(word) > 0 && !is_version) || is_long_hex(word)
}

fn digits(word: &str) -> usize {
    word.bytes().filter(u8::is_ascii_digit).count()
}

/// Matches the first and last group of any UUID.
fn is_long_hex(word: &str) -> bool {
    word.len() >= 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Only whole words are replaced, here and in [`fold`], because masks are applied afterwards and match words.
fn fold_session(text: &str, session: &str) -> String {
    let mut folded = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(session).filter(|_| !session.is_empty()) {
        let end = start + session.len();
        if !text[..start].ends_with(char::is_alphanumeric) && !text[end..].starts_with(char::is_alphanumeric) {
            folded.extend([&text[copied..start], "*"]);
            copied = end;
        }
    }
    folded + &text[copied..]
}

/// In each run of words joined by `-` or `_`, replaces everything from the first id to the last.
fn fold(text: &str, is_id: fn(&str) -> bool) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '-' && c != '_';
    let mut folded = String::new();
    for piece in text.split_inclusive(is_separator) {
        let mut start = 0;
        let mut ids = None;
        for word in piece.trim_end_matches(is_separator).split(['-', '_']) {
            if is_id(word) {
                ids = Some((ids.map_or(start, |(first, _)| first), start + word.len()));
            }
            start += word.len() + 1;
        }
        match ids {
            Some((start, end)) => folded.extend([&piece[..start], "*", &piece[end..]]),
            None => folded.push_str(piece),
        }
    }
    folded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_in_keys_and_urls_are_folded() {
        for (text, expected) in [
            ("order/17/line:3", "order/*/line:*"),
            ("größe-17-total", "größe-*-total"),
            ("cart/ada, not adam", "cart/*, not adam"),
            ("feed/abcdefab-face-4abc-beef-0123456789ab", "feed/*"),
            ("GET http://10.0.0.1:8080/v2/orders/a17?user=bob&all", "GET http://10.0.0.1:8080/v2/orders/*?user=*&all"),
        ] {
            assert_eq!(fold_subject(text, Some("ada")), expected);
        }
    }

    #[test]
    fn field_names_keep_their_digits() {
        assert_eq!(fold_field("address.line2.sha256"), "address.line2.sha256");
        assert_eq!(fold_field("stock.sku-17.days[].2026-01-31"), "stock.sku-*.days[].*");
    }
}
