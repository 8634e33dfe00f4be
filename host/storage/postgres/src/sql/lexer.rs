//! Splits a statement as the server does with `standard_conforming_strings` on, which every connection sets.

use std::{borrow::Cow, ops::Range};

use sprag_core::sql_text::{comment_length, quoted_length};

#[derive(Debug, PartialEq)]
pub(super) enum Kind<'a> {
    /// A keyword or an unquoted name, in lower case.
    Word(Cow<'a, str>),
    /// The text between double quotes.
    QuotedName(&'a str),
    /// The text between single quotes. Doubled quotes stay doubled.
    String(&'a str),
    /// The index of a parameter: 0 for `$1`.
    Parameter(usize),
    OtherLiteral,
    Symbol(char),
}

#[derive(Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind<'a>,
    pub(super) span: Range<usize>,
}

impl Token<'_> {
    pub(super) fn name(&self) -> Option<&str> {
        match &self.kind {
            Kind::Word(name) => Some(name),
            Kind::QuotedName(name) => Some(name),
            _ => None,
        }
    }

    pub(super) fn is_word(&self, word: &str) -> bool {
        matches!(&self.kind, Kind::Word(own) if own == word)
    }

    pub(super) fn is(&self, symbol: char) -> bool {
        self.kind == Kind::Symbol(symbol)
    }
}

fn starts_word(character: char) -> bool {
    character.is_ascii_alphabetic() || character == '_' || !character.is_ascii()
}

fn unterminated(what: &str) -> String {
    format!("{what} in the statement is unterminated")
}

pub(super) fn tokenize(text: &str) -> Result<Vec<Token<'_>>, String> {
    let mut tokens = Vec::new();
    let mut rest = skip_blanks(text)?;
    while let Some(first) = rest.chars().next() {
        let (kind, length) = next_token(first, rest)?;
        let start = text.len() - rest.len();
        tokens.push(Token { kind, span: start..start + length });
        rest = skip_blanks(&rest[length..])?;
    }
    Ok(tokens)
}

fn skip_blanks(mut text: &str) -> Result<&str, String> {
    loop {
        let length = match text.as_bytes() {
            [b' ' | b'\t'..=b'\r', ..] => 1,
            [b'-', b'-', ..] => text.find(['\n', '\r']).unwrap_or(text.len()),
            [b'/', b'*', ..] => comment_length(text, true).ok_or_else(|| unterminated("a comment"))?,
            _ => return Ok(text),
        };
        text = &text[length..];
    }
}

fn next_token(first: char, text: &str) -> Result<(Kind<'_>, usize), String> {
    let after = &text[first.len_utf8()..];
    Ok(match first {
        '\'' => {
            let length = quoted_length(text, b'\'', false).ok_or_else(|| unterminated("a string"))?;
            (Kind::String(&text[1..length - 1]), length)
        }
        'e' | 'E' if after.starts_with('\'') => (Kind::OtherLiteral, 1 + escape_string_length(after)?),
        // Escapes could spell any name.
        'u' | 'U' if after.starts_with("&\"") => {
            return Err("names in Unicode escapes (U&\"…\") are not allowed in handlers".to_owned());
        }
        '"' => {
            let length = quoted_length(text, b'"', false).ok_or_else(|| unterminated("a quoted name"))?;
            (Kind::QuotedName(&text[1..length - 1]), length)
        }
        '$' if after.starts_with(|next| next == '$' || starts_word(next)) => {
            (Kind::OtherLiteral, dollar_quoted_length(text).ok_or_else(|| unterminated("a dollar-quoted string"))?)
        }
        '$' => {
            let digits = &after[..number_length(after)?];
            let index = digits.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
            (index.map_or(Kind::OtherLiteral, Kind::Parameter), 1 + digits.len())
        }
        '0'..='9' => (Kind::OtherLiteral, number_length(text)?),
        _ if starts_word(first) => {
            let ends_word = |next: char| !starts_word(next) && !next.is_ascii_digit() && next != '$';
            let word = &text[..text.find(ends_word).unwrap_or(text.len())];
            let has_capitals = word.bytes().any(|byte| byte.is_ascii_uppercase());
            (Kind::Word(if has_capitals { word.to_ascii_lowercase().into() } else { word.into() }), word.len())
        }
        _ => (Kind::Symbol(first), 1),
    })
}

/// A string on the next line continues an `E` string, and has backslash escapes too.
fn escape_string_length(text: &str) -> Result<usize, String> {
    let (mut rest, mut end) = (text, 0);
    while rest.starts_with('\'') {
        let length = quoted_length(rest, b'\'', true).ok_or_else(|| unterminated("a string"))?;
        end = text.len() - rest.len() + length;
        rest = skip_blanks(&rest[length..])?;
    }
    Ok(end)
}

/// Stops at a dot, after which `$1.name` would call a function.
fn number_length(text: &str) -> Result<usize, String> {
    let length = text.find(|next: char| !next.is_ascii_alphanumeric() && next != '_').unwrap_or(text.len());
    // Before version 15, the server reads letters after a number as the start of another token.
    match text[length..].starts_with(['\'', '$']) {
        true => Err(format!("{:?} in the statement must be followed by a space", &text[..length])),
        false => Ok(length),
    }
}

fn dollar_quoted_length(text: &str) -> Option<usize> {
    let (tag, body) = text.split_at(text[1..].find('$')? + 2);
    Some(body.find(tag)? + 2 * tag.len())
}

/// Bounds the work for nested calls, each of which is scanned separately.
const MAX_NESTING: usize = 64;

/// The positions of the parentheses and commas of the call whose name is at `name`. `None` if no well-formed argument
/// list follows.
pub(super) fn call_delimiters(tokens: &[Token<'_>], name: usize) -> Option<Vec<usize>> {
    tokens.get(name + 1).filter(|token| token.is('('))?;
    let mut delimiters = vec![name + 1];
    let mut closers = Vec::new();
    for (position, token) in tokens.iter().enumerate().skip(name + 2) {
        match token.kind {
            _ if closers.len() > MAX_NESTING => return None,
            Kind::Symbol('(') => closers.push(')'),
            Kind::Symbol('[') => closers.push(']'),
            Kind::Symbol(',') if closers.is_empty() => delimiters.push(position),
            Kind::Symbol(')') if closers.is_empty() => {
                delimiters.push(position);
                return Some(delimiters);
            }
            Kind::Symbol(closer @ (')' | ']')) => _ = closers.pop_if(|expected| *expected == closer)?,
            _ => {}
        }
    }
    None
}
