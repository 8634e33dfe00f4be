//! Keeps the statements of a migration from dividing decimals as integers.
//!
//! SQLite executes a migration as it is written. A write that divides decimals is translated instead. A definition
//! cannot be, because a schema must not refer to the translation's functions, so it is refused if SQLite would
//! drop a fraction.

use std::{collections::HashSet, time::Duration};

use rusqlite::{Connection, OptionalExtension as _};
use sprag_core::sql::{Mode, Statement, StatementError};
use sqlparser::{ast, keywords::Keyword, tokenizer::Token};

use super::{
    division::{Search, Truncation, word},
    draws::Draws,
    error::{Result, from_sqlite, refusal},
    execution::execute,
    plans::Plans,
    tokens::{is_keyword, tokenize},
    translator::{Translator, quote},
};

/// A statement that writes or defines something, and that divides, itself or through a view.
pub(in crate::sql) struct Division<'a> {
    connection: &'a Connection,
    statement: Statement,
    /// The tokens of the statement and of its views.
    sources: Vec<Vec<Token>>,
}

fn divides(token: &Token) -> bool {
    matches!(token, Token::Div | Token::Mod) || is_keyword(token, Keyword::AVG) || is_keyword(token, Keyword::MOD)
}

/// The words that can name a table or a view whose columns the statement uses.
fn names(tokens: &[Token]) -> impl Iterator<Item = String> {
    tokens.windows(2).filter(|pair| !is_keyword(&pair[0], Keyword::REFERENCES)).filter_map(|pair| word(&pair[1]))
}

impl<'a> Division<'a> {
    /// `text` is a statement that SQLite has accepted.
    pub(in crate::sql) fn find(connection: &'a Connection, text: &str) -> Result<Option<Self>> {
        use Keyword::{ALTER, CREATE, DELETE, INSERT, REPLACE, UPDATE, WITH};
        let tokens = match tokenize(text) {
            Err(_) if !text.contains(['/', '%']) => return Ok(None),
            tokens => tokens?,
        };
        let first = tokens.iter().find(|token| **token != Token::SemiColon);
        let starts_with = |keyword| first.is_some_and(|first| is_keyword(first, keyword));
        if ![ALTER, CREATE, DELETE, INSERT, REPLACE, UPDATE, WITH].into_iter().any(starts_with) {
            return Ok(None);
        }
        let find_view = "SELECT sql FROM sqlite_schema WHERE type = 'view' AND name = ?1 COLLATE NOCASE";
        let mut find_view = connection.prepare(find_view).map_err(from_sqlite)?;
        let (mut unseen, mut seen): (Vec<_>, _) = (names(&tokens).collect(), HashSet::new());
        let mut sources = vec![tokens];
        while let Some(name) = unseen.pop() {
            if seen.insert(name.clone())
                && let Some(view) =
                    find_view.query_row([name], |row| row.get::<_, String>(0)).optional().map_err(from_sqlite)?
            {
                let tokens = tokenize(&view)?;
                unseen.extend(names(&tokens));
                sources.push(tokens);
            }
        }
        if !sources.iter().flatten().any(divides) {
            return Ok(None);
        }
        let statement = Statement {
            text: text.to_owned(),
            parameters: Vec::new(),
            mode: Mode::Typed,
            max_rows: usize::MAX,
            max_bytes: usize::MAX,
            time: Duration::MAX,
            run_time: Duration::MAX,
            in_savepoint: false,
            finds_indirect_writes: false,
        };
        Ok(Some(Self { connection, statement, sources }))
    }

    /// Executes a write that divides decimals by PostgreSQL's rules. `false`: it is no such write or has no
    /// translation, and the caller must undo any part that was executed.
    pub(in crate::sql) fn execute_translated(&self, draws: &Draws<'_>) -> Result<bool> {
        if self.divides_decimals() != Some(true) {
            return Ok(false);
        }
        let result = super::with_tree(&self.statement, |tree| match super::write::is_write(tree) {
            true => execute(self.connection, &Plans::default(), &self.statement, tree, Some(draws)).map(|_| true),
            false => Ok(false),
        });
        match result {
            Err(StatementError::Refused(_)) => Ok(false),
            result => result,
        }
    }

    /// Fails if SQLite drops a fraction. Call it after SQLite has executed the statement, when its columns exist.
    pub(in crate::sql) fn refuse_truncation(&self, tables: &[String]) -> Result<()> {
        let mut search = Search::default();
        let names: HashSet<_> = self.sources.iter().flat_map(|tokens| names(tokens)).collect();
        for table in tables.iter().filter(|table| names.contains(&table.to_ascii_lowercase())) {
            let all = self.connection.prepare(&format!("SELECT * FROM main.{}", quote(table))).map_err(from_sqlite)?;
            all.columns().for_each(|column| search.add_column(column.name(), column.decl_type().unwrap_or_default()));
        }
        // The translator resolves names exactly, so its answer overrules the search.
        match search.run(&self.sources).filter(|_| self.divides_decimals() != Some(false)) {
            None => Ok(()),
            Some(Truncation::Quotient) => Err(refusal(
                "would divide a NUMERIC value as an integer here, and drop the fraction",
                "write 100.0 instead of 100, or a * 1.0 / b instead of a / b; to divide integers, cast them to INTEGER",
            )),
            Some(Truncation::Remainder) => Err(refusal(
                "would drop the fractions of the operands of % here",
                "take the remainder of whole units, as in CAST(round(amount * 100.0) AS BIGINT) % 5",
            )),
        }
    }

    /// `None` if the translator cannot tell.
    fn divides_decimals(&self) -> Option<bool> {
        let translate = |tree: &ast::Statement| {
            let mut translator = Translator::new(self.connection, &[]);
            match tree {
                ast::Statement::CreateView(ast::CreateView { query, .. })
                | ast::Statement::CreateTable(ast::CreateTable { query: Some(query), .. }) => {
                    translator.query(query, &[])?
                }
                _ => translator.statement(tree)?,
            };
            Ok(translator.divides_decimals)
        };
        super::with_tree(&self.statement, translate).ok()
    }
}
