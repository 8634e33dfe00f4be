//! The syntax of ADO.NET connection strings: `Host=db;Password="a;b"`.

/// What braces around a value mean. SQL Server's ODBC and JDBC strings use them as quotes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Braces {
    Literal,
    Quote,
}

/// The keys and values. A value may be in single or double quotes, and a doubled closing quote stands for itself.
/// Errors quote nothing, because any part of a malformed string may belong to the password.
pub fn split(mut rest: &str, braces: Braces) -> Result<Vec<(&str, String)>, String> {
    let mut pairs = Vec::new();
    loop {
        rest = rest.trim_start_matches(|c: char| c == ';' || c.is_whitespace());
        if rest.is_empty() {
            return Ok(pairs);
        }
        let invalid = |cause: &str| format!("setting {} {cause}", pairs.len() + 1);
        let (key, after) =
            rest.split_once('=').ok_or_else(|| invalid("has no `=`; put values with a `;` in quotes"))?;
        rest = after.trim_start();
        let quote = match rest.get(..1) {
            Some("{") if braces == Braces::Quote => Some("}"),
            first => first.filter(|first| ["\"", "'"].contains(first)),
        };
        let mut quoted = Vec::new();
        while let Some(quote) = quote.filter(|quote| quoted.is_empty() || rest.starts_with(quote)) {
            let (part, after) = rest[1..].split_once(quote).ok_or_else(|| invalid("has no closing quote"))?;
            quoted.push(part);
            rest = after;
        }
        let (plain, after) = rest.split_once(';').unwrap_or((rest, ""));
        let value = match quote {
            None => plain.trim().to_owned(),
            Some(quote) if plain.trim().is_empty() => quoted.join(quote),
            Some(_) => return Err(invalid("has text after its closing quote")),
        };
        pairs.push((key.trim(), value));
        rest = after;
    }
}
