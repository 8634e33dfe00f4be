//! Finds the divisions in which SQLite drops a fraction that PostgreSQL keeps.
//!
//! SQLite stores a whole decimal as an integer and then divides it as one, and its `%` truncates both operands. The
//! search works on tokens, because a migration can use SQL that only SQLite has. It does not resolve scopes: a name
//! counts as a decimal if it is one in any table, view or alias of the statement.

use std::collections::HashMap;

use sqlparser::{keywords::Keyword, tokenizer::Token};

use super::{
    tokens::is_keyword,
    types::{Kind, Type},
};

/// Arithmetic gives the greater class of its operands.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    #[default]
    NoNumber,
    Integer,
    /// Its sum is a decimal on PostgreSQL.
    BigInt,
    /// It can have a fraction on PostgreSQL, but SQLite may hold it as an integer.
    Decimal,
    /// SQLite always holds it as a float.
    Float,
}

impl Class {
    fn of_type(declared: &str) -> Self {
        match Type::parse(declared).map(|ty| ty.kind) {
            Some(Kind::SmallInt | Kind::Integer) => Self::Integer,
            Some(Kind::BigInt) => Self::BigInt,
            Some(Kind::Numeric) => Self::Decimal,
            Some(Kind::Real | Kind::Double) => Self::Float,
            // CREATE TABLE AS declares a copied decimal as NUM, and a computed one without a type.
            None if matches!(declared, "" | "NUM") => Self::Decimal,
            _ => Self::NoNumber,
        }
    }

    /// The class of a value that is one of the two.
    fn either(self, other: Self) -> Self {
        match (self.min(other), self.max(other)) {
            (Self::Integer | Self::BigInt | Self::Decimal, Self::Float) => Self::Decimal,
            (_, greater) => greater,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Truncation {
    Quotient,
    Remainder,
}

/// The search in one statement and the views that it names.
#[derive(Default)]
pub(super) struct Search {
    /// Columns and aliases, in lower case.
    names: HashMap<String, Class>,
    has_new_names: bool,
    found: Option<Truncation>,
}

/// The lower-case text of a keyword or a name.
pub(super) fn word(token: &Token) -> Option<String> {
    if let Token::Word(word) = token { Some(word.value.to_ascii_lowercase()) } else { None }
}

fn take<'t>(rest: &mut &'t [Token], is_wanted: impl FnOnce(&Token) -> bool) -> Option<&'t Token> {
    if is_wanted(rest.first()?) { rest.split_off_first() } else { None }
}

fn take_keyword(rest: &mut &[Token], keyword: Keyword) -> bool {
    take(rest, |token| is_keyword(token, keyword)).is_some()
}

/// Takes the content of a group that has just been opened, and skips the token that closes it.
fn take_content<'t>(rest: &mut &'t [Token], nesting: fn(&Token) -> i32) -> &'t [Token] {
    let mut depth = 1;
    let end = rest.iter().position(|token| {
        depth += nesting(token);
        depth == 0
    });
    let (content, after) = rest.split_at(end.unwrap_or(rest.len()));
    *rest = after.get(1..).unwrap_or_default();
    content
}

fn parentheses(token: &Token) -> i32 {
    i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen)
}

fn cases(token: &Token) -> i32 {
    i32::from(is_keyword(token, Keyword::CASE)) - i32::from(is_keyword(token, Keyword::END))
}

fn take_group<'t>(rest: &mut &'t [Token]) -> Option<&'t [Token]> {
    take(rest, |token| *token == Token::LParen).map(|_| take_content(rest, parentheses))
}

/// Whether the expressions after this keyword are values of the enclosing query or `CASE`. `None`: it starts no clause.
fn starts_values(token: &Token) -> Option<bool> {
    use Keyword as K;
    let Token::Word(word) = token else { return None };
    match word.keyword {
        K::SELECT | K::VALUES | K::THEN | K::ELSE => Some(true),
        K::WITH | K::FROM | K::WHERE | K::WHEN | K::GROUP | K::HAVING | K::ORDER | K::LIMIT => Some(false),
        _ => None,
    }
}

impl Search {
    pub(super) fn add_column(&mut self, name: &str, declared: &str) {
        self.add_name(name.to_ascii_lowercase(), Class::of_type(declared));
    }

    fn add_name(&mut self, name: String, class: Class) {
        let known = self.names.entry(name).or_default();
        self.has_new_names |= known.either(class) != *known;
        *known = known.either(class);
    }

    pub(super) fn run(mut self, statements: &[Vec<Token>]) -> Option<Truncation> {
        // An alias can be used before its definition.
        loop {
            (self.has_new_names, self.found) = (false, None);
            for tokens in statements {
                self.list(tokens, true);
            }
            if !self.has_new_names {
                return self.found;
            }
        }
    }

    /// Reads any sequence of expressions and keywords, and returns the class of its values.
    fn list(&mut self, mut rest: &[Token], mut are_values: bool) -> Class {
        let mut values = Class::NoNumber;
        while let Some(first) = rest.first() {
            if let Some(starts) = starts_values(first) {
                (are_values, rest) = (starts, &rest[1..]);
                continue;
            }
            self.column_list(rest);
            let class = stacker::maybe_grow(256 << 10, 4 << 20, || self.sum(&mut rest));
            self.alias(&mut rest, class);
            if are_values {
                values = values.either(class);
            }
        }
        values
    }

    /// In `name (a, b) AS query`, each column gets the class of all the query's values.
    fn column_list(&mut self, tokens: &[Token]) {
        let [Token::Word(_), rest @ ..] = tokens else { return };
        let mut rest = rest;
        let Some(columns) = take_group(&mut rest).filter(|_| take_keyword(&mut rest, Keyword::AS)) else { return };
        take_keyword(&mut rest, Keyword::NOT);
        take_keyword(&mut rest, Keyword::MATERIALIZED);
        let query = take_group(&mut rest).unwrap_or(rest);
        if query.first().and_then(starts_values).is_some() {
            let class = self.list(query, true);
            columns.iter().filter_map(word).for_each(|column| self.add_name(column, class));
        }
    }

    fn alias(&mut self, rest: &mut &[Token], class: Class) {
        let mut ahead = *rest;
        take_keyword(&mut ahead, Keyword::AS);
        if let [name, after @ ..] = ahead
            && let Some(name) = word(name)
            && class != Class::NoNumber
            && after.first().is_none_or(|next| {
                *next == Token::Comma || is_keyword(next, Keyword::UNION) || starts_values(next) == Some(false)
            })
        {
            self.add_name(name, class);
            *rest = after;
        }
    }

    fn sum(&mut self, rest: &mut &[Token]) -> Class {
        let mut class = self.product(rest);
        while take(rest, |token| matches!(token, Token::Plus | Token::Minus)).is_some() {
            class = class.max(self.product(rest));
        }
        class
    }

    fn product(&mut self, rest: &mut &[Token]) -> Class {
        let mut class = self.operand(rest);
        while let Some(operator) = take(rest, |token| matches!(token, Token::Mul | Token::Div | Token::Mod)) {
            class = class.max(self.operand(rest));
            match (operator, class) {
                (Token::Div, Class::Decimal) => self.found = Some(Truncation::Quotient),
                (Token::Mod, Class::Decimal | Class::Float) => self.found = Some(Truncation::Remainder),
                _ => {}
            }
        }
        class
    }

    /// Takes at least one token, if there is any.
    fn operand(&mut self, rest: &mut &[Token]) -> Class {
        while take(rest, |token| matches!(token, Token::Plus | Token::Minus)).is_some() {}
        while let [Token::Word(_), Token::Period, after @ ..] = *rest {
            *rest = after;
        }
        match rest.split_off_first() {
            Some(Token::Number(digits, _)) if digits.parse::<i64>().is_ok() => Class::Integer,
            Some(Token::Number(..)) => Class::Float,
            Some(Token::LParen) => self.list(take_content(rest, parentheses), true),
            Some(token) if is_keyword(token, Keyword::CASE) => self.list(take_content(rest, cases), false),
            Some(Token::Word(name)) => {
                let name = name.value.to_ascii_lowercase();
                match take_group(rest) {
                    Some(arguments) => self.call(&name, arguments, rest),
                    None => self.names.get(&name).copied().unwrap_or_default(),
                }
            }
            _ => Class::NoNumber,
        }
    }

    fn call(&mut self, function: &str, arguments: &[Token], rest: &mut &[Token]) -> Class {
        let class = self.list(arguments, true);
        while take_keyword(rest, Keyword::FILTER) || take_keyword(rest, Keyword::OVER) {
            self.operand(rest);
        }
        match function {
            "cast" => {
                let declared = arguments.rsplit(|token| is_keyword(token, Keyword::AS)).next().unwrap_or_default();
                Class::of_type(&declared.iter().map(Token::to_string).collect::<Vec<_>>().join(" "))
            }
            "count" => Class::BigInt,
            "sum" if class == Class::BigInt => Class::Decimal,
            "avg" | "round" | "total" => Class::Float,
            "length" => Class::Integer,
            "nullif" => {
                let mut first = arguments;
                self.sum(&mut first)
            }
            _ => class,
        }
    }
}
