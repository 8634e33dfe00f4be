//! Splits the definitions in `sqlite_schema` into terms. They need not be valid on PostgreSQL, so they are not parsed.

use sqlparser::{
    dialect::SQLiteDialect,
    keywords::Keyword,
    tokenizer::{Token, Tokenizer},
};

use super::error::{Result, unsupported};

/// Leaves out white space and comments.
pub(super) fn tokenize(definition: &str) -> Result<Vec<Token>> {
    let tokens = Tokenizer::new(&SQLiteDialect {}, definition).tokenize();
    let mut tokens = tokens.map_err(|error| unsupported(format_args!("the table's definition ({error})")))?;
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    Ok(tokens)
}

pub(super) fn is_keyword(token: &Token, keyword: Keyword) -> bool {
    matches!(token, Token::Word(word) if word.keyword == keyword)
}

/// Splits off one token, or one group in parentheses.
pub(super) fn split_term(tokens: &[Token]) -> (&[Token], &[Token]) {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        depth <= 0 && !matches!(token, Token::Minus | Token::Plus)
    });
    tokens.split_at(end.map_or(tokens.len(), |end| end + 1))
}

/// The content of the first group in parentheses.
pub(super) fn first_group(tokens: &[Token]) -> &[Token] {
    let start = tokens.iter().position(|token| *token == Token::LParen).unwrap_or(tokens.len());
    if let [_, content @ .., _] = split_term(&tokens[start..]).0 { content } else { &[] }
}

/// Splits at the commas outside parentheses.
pub(super) fn split_list(tokens: &[Token]) -> impl Iterator<Item = &[Token]> {
    let mut depth = 0;
    tokens.split(move |token| {
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        depth == 0 && *token == Token::Comma
    })
}

/// A name as PostgreSQL reads it.
pub(super) fn identifier(token: &Token) -> Option<String> {
    let Token::Word(word) = token else { return None };
    Some(if word.quote_style.is_some() { word.value.clone() } else { word.value.to_ascii_lowercase() })
}
