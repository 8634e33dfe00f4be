//! A table's constraints, under the names that PostgreSQL would give them.

use sqlparser::{keywords::Keyword, tokenizer::Token};

use super::{
    error::Result,
    tokens::{first_group, identifier, is_keyword, split_list, split_term, tokenize},
};

const MAX_NAME_BYTES: usize = 63;

pub(super) struct Constraint {
    pub(super) name: String,
    /// An index can have expressions here.
    pub(super) columns: Vec<String>,
    pub(super) rule: Rule,
}

#[derive(PartialEq)]
pub(super) enum Rule {
    PrimaryKey,
    Unique,
    /// A unique index with a `WHERE` clause.
    PartialUnique,
    Check(Vec<Token>),
    /// Without columns, it refers to the primary key.
    References {
        table: String,
        columns: Vec<String>,
        prevents_delete: bool,
    },
}

impl Constraint {
    pub(super) fn is_unique(&self) -> bool {
        matches!(self.rule, Rule::PrimaryKey | Rule::Unique | Rule::PartialUnique)
    }
}

/// The names or expressions in the first parentheses.
fn key_list(tokens: &[Token]) -> Vec<String> {
    let spell = |token: &Token| identifier(token).unwrap_or_else(|| token.to_string());
    let key = |item: &[Token]| match item {
        // A direction or a collation follows.
        [column, Token::Word(_), ..] => spell(column),
        _ => item.iter().map(spell).collect(),
    };
    split_list(first_group(tokens)).map(key).collect()
}

/// `None` for a table constraint.
fn defined_column(item: &[Token]) -> Option<String> {
    let starts = [Keyword::CONSTRAINT, Keyword::PRIMARY, Keyword::UNIQUE, Keyword::CHECK, Keyword::FOREIGN];
    item.first().filter(|token| !starts.iter().any(|start| is_keyword(token, *start))).and_then(identifier)
}

/// Reads a `CREATE TABLE` statement.
pub(super) fn of_table(table: &str, definition: &str) -> Result<Vec<Constraint>> {
    let tokens = tokenize(definition)?;
    let all_columns: Vec<_> = split_list(first_group(&tokens)).filter_map(defined_column).collect();
    let mut constraints = Vec::new();
    for item in split_list(first_group(&tokens)) {
        let key = defined_column(item).map_or_else(|| key_list(item), |column| vec![column]);
        let mut name = None;
        let mut rest = item;
        while let Some(token) = rest.first() {
            rest = split_term(rest).1;
            let Token::Word(word) = token else { continue };
            match word.keyword {
                Keyword::CONSTRAINT => name = rest.first().and_then(identifier),
                Keyword::NULL | Keyword::DEFAULT => name = None,
                _ => {}
            }
            let Some(rule) = read_rule(word.keyword, rest) else { continue };
            let columns = match &rule {
                Rule::Check(condition) => {
                    let words: Vec<_> = condition.iter().filter_map(identifier).collect();
                    all_columns.iter().filter(|column| words.contains(column)).cloned().collect()
                }
                _ => key.clone(),
            };
            let name = name.take().unwrap_or_else(|| default_name(table, &columns, &rule, &constraints));
            constraints.push(Constraint { name, columns, rule });
        }
    }
    Ok(constraints)
}

fn read_rule(keyword: Keyword, rest: &[Token]) -> Option<Rule> {
    Some(match keyword {
        Keyword::PRIMARY => Rule::PrimaryKey,
        Keyword::UNIQUE => Rule::Unique,
        Keyword::CHECK => Rule::Check(first_group(rest).to_vec()),
        Keyword::REFERENCES => {
            let columns = if rest.get(1) == Some(&Token::LParen) { key_list(rest) } else { Vec::new() };
            let mut after_delete = rest.iter().skip_while(|token| !is_keyword(token, Keyword::DELETE));
            let refuses = |action: &Token| is_keyword(action, Keyword::RESTRICT) || is_keyword(action, Keyword::NO);
            let prevents_delete = after_delete.nth(1).is_none_or(refuses);
            Rule::References { table: identifier(rest.first()?)?, columns, prevents_delete }
        }
        _ => return None,
    })
}

/// Reads a `CREATE UNIQUE INDEX` statement.
pub(super) fn of_index(definition: &str) -> Result<Constraint> {
    let tokens = tokenize(definition)?;
    let name = tokens.iter().take_while(|token| !is_keyword(token, Keyword::ON)).last().and_then(identifier);
    let is_partial = tokens.iter().any(|token| is_keyword(token, Keyword::WHERE));
    let rule = if is_partial { Rule::PartialUnique } else { Rule::Unique };
    Ok(Constraint { name: name.unwrap_or_default(), columns: key_list(&tokens), rule })
}

fn default_name(table: &str, columns: &[String], rule: &Rule, earlier: &[Constraint]) -> String {
    let (columns, label) = match rule {
        Rule::PrimaryKey => (String::new(), "pkey"),
        Rule::Unique | Rule::PartialUnique => (columns.join("_"), "key"),
        Rule::Check(_) if columns.len() == 1 => (columns.join("_"), "check"),
        Rule::Check(_) => (String::new(), "check"),
        Rule::References { .. } => (columns.join("_"), "fkey"),
    };
    let mut name = join_name(table, &columns, label);
    let mut number = 0;
    while earlier.iter().any(|constraint| constraint.name == name) {
        number += 1;
        name = join_name(table, &columns, &format!("{label}{number}"));
    }
    name
}

/// Shortens the longer of the first two parts until the name fits.
fn join_name(table: &str, columns: &str, label: &str) -> String {
    let separator = if columns.is_empty() { "" } else { "_" };
    let mut table = table.to_owned();
    let mut columns = columns.to_owned();
    while table.len() + separator.len() + columns.len() + 1 + label.len() > MAX_NAME_BYTES {
        if table.len() > columns.len() {
            table.pop();
        } else {
            columns.pop();
        }
    }
    format!("{table}{separator}{columns}_{label}")
}
