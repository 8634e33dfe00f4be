//! Splits a T-SQL statement into tokens, and refuses text that servers might read differently.

use sprag_core::sql_text::{comment_length, quoted_length};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Token {
    /// Also a comment.
    Space,
    /// Not quoted; `@x` and `#x` too.
    Word(String),
    /// `name`: none where it is a text.
    Quoted {
        written: String,
        name: Option<String>,
    },
    Place {
        number: usize,
        dollar: bool,
    },
    /// A number, a word with a dollar.
    Other(String),
    Sign(char),
}

fn is_start(c: char) -> bool {
    c.is_ascii_alphabetic() || matches!(c, '_' | '@' | '#')
}

fn is_part(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '@' | '#' | '$')
}

pub(super) fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let (token, length) = match first {
            ' ' | '\t' | '\r' | '\n' => (Token::Space, 1),
            // Either character ends the line.
            '-' if rest.starts_with("--") => (Token::Space, rest.find(['\n', '\r']).unwrap_or(rest.len())),
            '/' if rest.starts_with("/*") => {
                (Token::Space, comment_length(rest, true).ok_or("a comment in the statement is unterminated")?)
            }
            '\'' => {
                let length = quoted_length(rest, b'\'', false).ok_or("a string in the statement is unterminated")?;
                (Token::Quoted { written: rest[..length].to_owned(), name: None }, length)
            }
            '"' | '[' => {
                let end = if first == '[' { b']' } else { b'"' };
                let length = quoted_length(rest, end, false).ok_or("a quoted name in the statement is unterminated")?;
                let written = rest[..length].to_owned();
                (Token::Quoted { name: Some(written[1..length - 1].to_owned()), written }, length)
            }
            '$' => dollar(rest),
            c if c.is_ascii_digit() || (c == '.' && rest[1..].starts_with(|c: char| c.is_ascii_digit())) => {
                let length = number(rest);
                if rest[length..].starts_with(is_part) {
                    return Err("a number and a word in the statement need a space between them".to_owned());
                }
                (Token::Other(rest[..length].to_owned()), length)
            }
            c if is_start(c) => word(rest),
            '(' | ')' | ',' | '.' | ';' | '=' | '<' | '>' | '+' | '-' | '*' | '/' | '%' | '&' | '|' | '^' | '~'
            | '!' | ':' => (Token::Sign(first), 1),
            other => return Err(format!("unexpected character {other:?} outside of quotes")),
        };
        tokens.push(token);
        rest = &rest[length..];
    }
    Ok(tokens)
}

fn word(rest: &str) -> (Token, usize) {
    let length = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
    let word = &rest[..length];
    let place = word.strip_prefix("@P").or(word.strip_prefix("@p")).and_then(|digits| digits.parse().ok());
    (place.map_or_else(|| Token::Word(word.to_owned()), |number| Token::Place { number, dollar: false }), length)
}

/// `$1`, or `$action` and the like.
fn dollar(rest: &str) -> (Token, usize) {
    let length = rest[1..].find(|c| !is_part(c)).map_or(rest.len(), |at| at + 1);
    let place = rest[1..length].parse().ok().map(|number| Token::Place { number, dollar: true });
    (place.unwrap_or_else(|| Token::Other(rest[..length].to_owned())), length)
}

fn number(rest: &str) -> usize {
    let run = |from: usize, of: fn(&char) -> bool| from + rest[from..].chars().take_while(of).count();
    let digits = |from: usize| run(from, char::is_ascii_digit);
    if rest.starts_with("0x") || rest.starts_with("0X") {
        return run(2, char::is_ascii_hexdigit);
    }
    let mut end = digits(0);
    if rest[end..].starts_with('.') {
        end = digits(end + 1);
    }
    if rest[end..].starts_with(['e', 'E']) {
        let sign = usize::from(rest[end + 1..].starts_with(['+', '-']));
        end = digits(end + 1 + sign);
    }
    end
}
