//! Typed statements: PostgreSQL's SQL, with PostgreSQL's results, on SQLite.
//!
//! SQLite gives types to values, not to expressions, and computes decimals as floats. A typed statement is therefore
//! parsed as PostgreSQL, each expression gets its type from the tables' declared types, and the statement is written
//! anew for SQLite with [`functions`] in place of the operations that differ. Anything else is refused, because passing
//! it through could give another result than PostgreSQL's.

mod binary;
mod binding;
mod calls;
mod changes;
mod constraints;
mod convert;
mod decimal;
mod defaults;
mod division;
mod draws;
mod error;
mod execution;
mod expression;
mod functions;
mod json;
mod literal;
pub(super) mod migration;
mod plans;
mod query;
mod rows;
mod scope;
mod time;
mod tokens;
mod translator;
mod types;
mod violation;
mod write;

use rusqlite::Connection;
use sprag_core::sql::{Rows, Statement, StatementError};
use sqlparser::{
    ast,
    dialect::PostgreSqlDialect,
    keywords::Keyword,
    parser::Parser,
    tokenizer::{Token, TokenWithSpan, Tokenizer},
};

pub(crate) use self::{
    changes::stored_text,
    literal::{ConvertError, Converter},
};
pub(super) use self::{
    draws::Draws,
    functions::register,
    plans::{Plans, SHORT_QUERY},
};
use self::{
    error::{Result, failure, refusal, unsupported},
    execution::{execute, repeat},
};

/// Bounds the depth of the syntax tree, which is dropped recursively. Lists of values do not count.
const MAX_WORDS_AND_OPERATORS: usize = 10_000;
/// Enough to drop the deepest tree in an unoptimised build.
const STACK: usize = 8 << 20;

/// Executes a statement that only reads. `None`: it writes, and was not executed.
pub(super) fn read(connection: &Connection, plans: &Plans, statement: &Statement) -> Result<Option<Rows>> {
    match plans.get(statement) {
        Some(plan) if plan.is_write => Ok(None),
        Some(plan) => repeat(connection, statement, &plan, None).map(Some),
        None => with_tree(statement, |tree| match write::is_write(tree) {
            true => Ok(None),
            false => execute(connection, plans, statement, tree, None).map(Some),
        }),
    }
}

pub(super) fn write(connection: &Connection, plans: &Plans, statement: &Statement, draws: &Draws<'_>) -> Result<Rows> {
    match plans.get(statement) {
        Some(plan) => repeat(connection, statement, &plan, Some(draws)),
        None => with_tree(statement, |tree| execute(connection, plans, statement, tree, Some(draws))),
    }
}

fn with_tree<T>(statement: &Statement, work: impl FnOnce(&ast::Statement) -> Result<T>) -> Result<T> {
    // Each level of the tree takes at least one byte of text.
    let needed = (statement.text.len() * 512).min(STACK / 2);
    stacker::maybe_grow(needed, STACK, || work(&parse(&statement.text)?))
}

fn parse(text: &str) -> Result<ast::Statement> {
    let syntax_error = |error: &dyn std::fmt::Display| failure("42601", format_args!("syntax error: {error}"));
    let dialect = PostgreSqlDialect {};
    let mut tokens = Tokenizer::new(&dialect, text).tokenize_with_location().map_err(|error| syntax_error(&error))?;
    let is_in_list = |token: &Token| {
        use Token::{Comma, LParen, Number, Placeholder, RParen, SingleQuotedString, Whitespace};
        matches!(token, Whitespace(_) | Comma | LParen | RParen | Placeholder(_) | Number(..) | SingleQuotedString(_))
    };
    if tokens.iter().filter(|token| !is_in_list(&token.token)).count() > MAX_WORDS_AND_OPERATORS {
        let problem = format_args!("takes at most {MAX_WORDS_AND_OPERATORS} words and operators in a statement");
        return Err(refusal(problem, "split the statement, or pass lists as arrays"));
    }
    // The parser nests a type once for each `[]`, and prints it recursively with large frames.
    let significant = tokens.iter().map(|it| &it.token).filter(|it| !matches!(it, Token::Whitespace(_)));
    let mut dimensions = 0;
    for token in significant {
        // A type has at most a number in its brackets. Other subscripts, such as those of JSON, end the count.
        match token {
            Token::LBracket => dimensions += 1,
            Token::RBracket | Token::Number(..) => {}
            _ => dimensions = 0,
        }
        if dimensions > 1 {
            return Err(unsupported("arrays with more than one dimension"));
        }
    }
    remove_key_lock_words(&mut tokens);
    split_negative_indexes(&mut tokens);
    let parsed = Parser::new(&dialect).with_tokens_with_locations(tokens).parse_statements();
    match <[_; 1]>::try_from(parsed.map_err(|error| syntax_error(&error))?) {
        Ok([statement]) => Ok(statement),
        Err(_) => Err(StatementError::Refused("one statement at a time".to_owned())),
    }
}

/// The parser lacks `FOR NO KEY UPDATE` and `FOR KEY SHARE`. The translation leaves out all row locks anyway.
fn remove_key_lock_words(tokens: &mut Vec<TokenWithSpan>) {
    let mut follows_for = false;
    tokens.retain(|token| {
        match &token.token {
            Token::Word(word) if follows_for && matches!(word.keyword, Keyword::NO | Keyword::KEY) => return false,
            Token::Whitespace(_) => {}
            token => follows_for = matches!(token, Token::Word(word) if word.keyword == Keyword::FOR),
        }
        true
    });
}

/// Prisma writes `a->-1`, in which the tokenizer takes the sign for a part of the operator.
fn split_negative_indexes(tokens: &mut Vec<TokenWithSpan>) {
    for index in (0..tokens.len()).rev() {
        tokens[index].token = match &tokens[index].token {
            Token::CustomBinaryOperator(operator) if operator == "->-" => Token::Arrow,
            Token::CustomBinaryOperator(operator) if operator == "->>-" => Token::LongArrow,
            _ => continue,
        };
        tokens.insert(index + 1, TokenWithSpan::wrap(Token::Minus));
    }
}
