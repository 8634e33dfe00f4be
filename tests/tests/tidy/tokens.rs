//! Splits Rust source into tokens, just far enough to tell code from comments and literals.

/// Words, `::` and single symbols, without comments and the trailing test module. The only literal that is kept is the
/// value of `#[path]`.
pub(super) fn tokens(source: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut rest = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source).trim_start();
    let mut found = Vec::new();
    while let Some(first) = rest.chars().next() {
        let skipped = skipped_length(rest);
        let length = skipped.unwrap_or_else(|| match first {
            ':' if rest.starts_with("::") => 2,
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        });
        if skipped.is_none() || found.ends_with(&["#", "[", "path", "="]) {
            found.push(&rest[..length]);
        }
        rest = rest[length..].trim_start();
    }
    found
}

/// The length of the comment or literal that `text` starts with.
fn skipped_length(text: &str) -> Option<usize> {
    let through = |start: usize, end: &str| text[start..].find(end).map(|at| start + at + end.len());
    if text.starts_with("//") {
        return through(0, "\n");
    }
    if text.starts_with("/*") {
        return through(2, "*/");
    }
    if let Some(raw) = text.strip_prefix("br").or_else(|| text.strip_prefix('r'))
        && let Some(content) = raw.trim_start_matches('#').strip_prefix('"')
    {
        return through(text.len() - content.len(), &format!("\"{}", &raw[..raw.len() - content.len() - 1]));
    }
    let mut characters = text.char_indices();
    let (_, quote) = characters.next()?;
    let is_character = quote == '\'' && (text[1..].starts_with('\\') || text.chars().nth(2) == Some('\''));
    if quote != '"' && !is_character {
        return None;
    }
    loop {
        match characters.next()? {
            (at, c) if c == quote => return Some(at + 1),
            (_, '\\') => drop(characters.next()),
            _ => {}
        }
    }
}
