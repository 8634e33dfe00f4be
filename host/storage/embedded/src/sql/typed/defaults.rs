//! Evaluates column defaults as PostgreSQL does.
//!
//! SQLite writes `CURRENT_TIMESTAMP` in another form, and lacks `now()` and `gen_random_uuid()`. Defaults are
//! read from the table's definition, because the guard denies `PRAGMA table_info`.

use std::collections::HashMap;

use sprag_core::sql::Value;
use sqlparser::{dialect::PostgreSqlDialect, keywords::Keyword, parser::Parser, tokenizer::Token};

use super::{
    error::{Result, unsupported},
    scope::Column,
    tokens::{is_keyword, split_term, tokenize},
    translator::{Operand, Translator},
};

/// The tokens of each default, by the column's name in lower case.
pub(super) struct Defaults(HashMap<String, Vec<Token>>);

impl Defaults {
    /// Reads a `CREATE TABLE` that SQLite has accepted. It need not be valid on PostgreSQL.
    pub(super) fn parse(definition: &str) -> Result<Self> {
        let tokens = tokenize(definition)?;
        let mut rest = tokens.splitn(2, |token| *token == Token::LParen).nth(1).unwrap_or_default();
        let (mut defaults, mut column, mut previous) = (HashMap::new(), String::new(), &Token::Comma);
        while let Some(token) = rest.first() {
            rest = split_term(rest).1;
            if let (Token::Comma, Token::Word(name)) = (previous, token) {
                column = name.value.to_ascii_lowercase();
            } else if is_keyword(token, Keyword::DEFAULT) && !is_keyword(previous, Keyword::SET) {
                defaults.insert(column.clone(), split_term(rest).0.to_vec());
            }
            previous = token;
        }
        Ok(Self(defaults))
    }

    pub(super) fn has(&self, column: &Column) -> bool {
        self.0.contains_key(&column.name.to_ascii_lowercase())
    }
}

impl Translator<'_> {
    /// The default of a column, which is null if it has none.
    pub(super) fn default_value(&mut self, defaults: &Defaults, column: &Column) -> Result<Operand> {
        let refused = || unsupported(format_args!("the default of column {:?}", column.name));
        let Some(tokens) = defaults.0.get(&column.name.to_ascii_lowercase()) else {
            return if column.is_serial() { Err(refused()) } else { Ok(Operand::literal(Value::Null)) };
        };
        let expr = Parser::new(&PostgreSqlDialect {}).with_tokens(tokens.clone()).parse_expr();
        let expr = expr.map_err(|_| refused())?;
        let scopes = std::mem::take(&mut self.scopes);
        let value = self.expression(&expr);
        self.scopes = scopes;
        value
    }
}
