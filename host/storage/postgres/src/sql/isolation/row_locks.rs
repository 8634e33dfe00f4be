//! Locks the rows that a query returns from one table.
//!
//! The server knows best which queries can have a locking clause, so each form is tried once with `EXPLAIN`.

use std::{
    collections::{BTreeSet, HashSet},
    ops::RangeInclusive,
};

use serde::Deserialize;
use sprag_core::sql::{Rows, StatementError, Value};

use super::shape::{Shape, table_references};
use crate::{
    driver::quoted,
    sql::{inquiry::Inquiry, lexer::Token, precautions::Precautions, response::Origin},
};

const ORIGINS: &str = include_str!("origins.sql");
const CLAUSE: &str = "\nFOR NO KEY UPDATE";

#[derive(Default)]
pub(super) struct RowLock {
    /// To be appended to the query.
    clause: Option<String>,
    /// The texts before and after the query, of statements that lock by the primary key.
    by_key: Vec<(String, String)>,
    /// For rows that are returned inside other values.
    inner: Vec<InnerLock>,
    /// The columns of the result that come from the table.
    columns: Vec<usize>,
}

/// A locking clause inside the query. The numbers are indexes of its tokens.
enum InnerLock {
    /// At the end of the subquery that this parenthesis closes, for the table that this token names.
    Subquery { parenthesis: usize, alias: usize },
    /// In a new subquery, which takes the place of the table's name.
    Table { name: RangeInclusive<usize>, has_alias: bool },
}

impl InnerLock {
    /// The forms for one use of the table, the most exact first.
    fn candidates(name: RangeInclusive<usize>, aliases: &BTreeSet<String>, tokens: &[Token<'_>]) -> Vec<Self> {
        let alias = match tokens.get(name.end() + 1) {
            Some(next) if next.is_word("as") => name.end() + 2,
            Some(next) if next.name().is_some_and(|it| aliases.contains(it)) => name.end() + 1,
            _ => *name.end(),
        };
        let mut depth = 1;
        let parenthesis = (alias + 1..tokens.len()).find(|position| {
            depth += i32::from(tokens[*position].is('(')) - i32::from(tokens[*position].is(')'));
            depth == 0
        });
        let subquery = parenthesis.map(|parenthesis| Self::Subquery { parenthesis, alias });
        subquery.into_iter().chain([Self::Table { has_alias: alias != *name.end(), name }]).collect()
    }

    fn add_to(&self, query: &str, tokens: &[Token<'_>]) -> String {
        let text = |token: usize| &query[tokens[token].span.clone()];
        match self {
            Self::Subquery { parenthesis, alias } => {
                let (before, after) = query.split_at(tokens[*parenthesis].span.start);
                format!("{before}{CLAUSE} OF {}{after}", text(*alias))
            }
            Self::Table { name, has_alias } => {
                let (start, end) = (tokens[*name.start()].span.start, tokens[*name.end()].span.end);
                let alias = if *has_alias { "" } else { text(*name.end()) };
                format!("{}(SELECT * FROM {}{CLAUSE}) {alias}{}", &query[..start], &query[start..end], &query[end..])
            }
        }
    }
}

/// An element of the result of [`ORIGINS`].
#[derive(Deserialize)]
struct OriginTable {
    oid: u32,
    table: String,
    sql_name: String,
    is_view: bool,
    key: Vec<(i16, String)>,
}

impl RowLock {
    /// It locks nothing if the query returns no identifiable row of the table, or the role may not update it.
    pub(super) async fn find(inquiry: &mut Inquiry<'_>, shape: &Shape, table: &str) -> Result<Self, StatementError> {
        if shape.has_effects {
            return Ok(Self::default());
        }
        let query = inquiry.body();
        let origins = inquiry.origins().await?;
        let oids = origins.iter().map(|origin| Value::Integer(origin.table.into())).collect();
        let tables: Vec<OriginTable> = inquiry.catalog(ORIGINS, vec![Value::Array(oids)]).await?;
        let is_own = |origin: &Origin| tables.iter().any(|it| it.oid == origin.table && it.table == table);
        let mut lock = Self::default();
        lock.columns.extend((0..origins.len()).filter(|column| is_own(&origins[*column])));

        let aliases = &shape.read[table].aliases;
        let mut accepted = Vec::new();
        for alias in aliases.iter().map(|alias| quoted(alias)) {
            if locks_rows(inquiry, format!("{query}{CLAUSE} OF {alias}")).await? {
                accepted.push(alias);
            }
        }
        if !accepted.is_empty() {
            lock.clause = Some(format!("{CLAUSE} OF {}", accepted.join(", ")));
        }
        if accepted.len() == aliases.len() {
            return Ok(lock);
        }
        for (before, after) in tables.iter().filter(|it| it.table == table).flat_map(|it| it.by_key(&origins)) {
            if locks_rows(inquiry, format!("{before}{query}{after}")).await? {
                lock.by_key.push((before, after));
            }
        }
        // The tables inside a view or a subquery have no name outside it. A clause without names locks all tables.
        let may_lock_all = shape.read.len() == 1 || tables.iter().any(|it| it.is_view);
        if !lock.by_key.is_empty() {
            return Ok(lock);
        }
        if may_lock_all && locks_rows(inquiry, format!("{query}{CLAUSE}")).await? {
            lock.clause = Some(CLAUSE.to_owned());
        } else if !shape.summarizes {
            lock.inner = inner_locks(inquiry, table, aliases).await?;
        }
        Ok(lock)
    }

    /// Whether a statement other than the query itself locks rows.
    fn is_separate(&self, is_inline: bool) -> bool {
        !self.by_key.is_empty() || !self.inner.is_empty() || self.clause.is_some() && !is_inline
    }
}

/// The server moves the query's conditions into a locking subquery, but not its joins and limits. Without them, the
/// subquery could lock the whole table.
async fn inner_locks(
    inquiry: &mut Inquiry<'_>,
    table: &str,
    aliases: &BTreeSet<String>,
) -> Result<Vec<InnerLock>, StatementError> {
    let (query, tokens) = (inquiry.body(), &inquiry.checked.tokens);
    let mut locks = Vec::new();
    for name in table_references(tokens).filter(|name| tokens[*name.end()].name() == Some(table)) {
        for lock in InnerLock::candidates(name, aliases, tokens) {
            let Some(plan) = inquiry.explain(&lock.add_to(&query, tokens)).await? else { continue };
            let is_narrow = plan.relations.iter().all(|relation| !relation.is_locked || relation.is_filtered);
            if plan.locks_rows && !plan.locks_too_early && is_narrow {
                locks.push(lock);
                break;
            }
        }
    }
    Ok(locks)
}

async fn locks_rows(inquiry: &mut Inquiry<'_>, query: String) -> Result<bool, StatementError> {
    Ok(inquiry.explain(&query).await?.is_some_and(|plan| plan.locks_rows))
}

impl OriginTable {
    /// One statement for each time that the result has the whole key, which is twice in a self-join.
    fn by_key(&self, origins: &[Origin]) -> Vec<(String, String)> {
        let nth = |number: i16, occurrence: usize| {
            let origin = Origin { table: self.oid, column: number };
            (0..origins.len()).filter(|column| origins[*column] == origin).nth(occurrence).map(|it| format!("c{it}"))
        };
        let all = Vec::from_iter((0..origins.len()).map(|column| format!("c{column}"))).join(", ");
        let key = Vec::from_iter(self.key.iter().map(|(_, name)| format!("locked.{}", quoted(name)))).join(", ");
        let statement = |occurrence: usize| {
            let found: Vec<String> = self.key.iter().map(|(it, _)| nth(*it, occurrence)).collect::<Option<_>>()?;
            // The query is outside the scope of `locked`, so none of its names can refer to that table.
            let after = format!(
                "\n) SELECT FROM {} AS locked WHERE ({key}) IN (SELECT found.{} FROM sprag_found AS found) \
                 ORDER BY {key}{CLAUSE} OF locked",
                self.sql_name,
                found.join(", found.")
            );
            Some((format!("WITH sprag_found ({all}) AS MATERIALIZED ("), after))
        };
        if self.key.is_empty() { Vec::new() } else { (0..).map_while(statement).collect() }
    }
}

/// Adds the locks of a query's tables to `precautions`.
///
/// Returns the columns that identify rows which are locked by a separate statement, if there are such rows.
pub(super) fn apply(
    locks: &[&RowLock],
    shape: &Shape,
    inquiry: &Inquiry<'_>,
    precautions: &mut Precautions,
) -> Option<Vec<usize>> {
    let query = inquiry.body();
    let is_inline = inquiry.executor.accepts_locking_clause(inquiry.statement) && !shape.has_row_security;
    let clauses: String = locks.iter().filter_map(|lock| lock.clause.as_deref()).collect();
    if !clauses.is_empty() {
        // After this pass, the query itself has no row to wait for.
        if shape.is_repeatable && (shape.joins_or_sorts || !is_inline) {
            precautions.passes.push(format!("{query}{clauses}"));
        }
        let (own, rest) = inquiry.statement.text.split_at(inquiry.checked.end());
        precautions.locking_text = is_inline.then(|| format!("{own}{clauses}{rest}"));
    }
    if !shape.is_repeatable {
        return None;
    }
    let by_key = locks.iter().flat_map(|lock| &lock.by_key);
    precautions.passes.extend(by_key.map(|(before, after)| format!("{before}{query}{after}")));
    let inner = || locks.iter().flat_map(|lock| &lock.inner);
    precautions.passes.extend(inner().map(|lock| lock.add_to(&query, &inquiry.checked.tokens)));
    let separate = || locks.iter().filter(|lock| lock.is_separate(is_inline));
    let has_columns = inner().next().is_none() && separate().all(|lock| !lock.columns.is_empty());
    separate().next()?;
    Some(separate().flat_map(|lock| &lock.columns).copied().filter(|_| has_columns).collect())
}

/// Whether each row of `later` was also in `earlier`, so that a locking pass between the two has found it. Without
/// `columns`, whole rows are compared.
pub(super) fn were_all_seen(later: &Rows, earlier: &Rows, columns: &[usize]) -> bool {
    let identify = |row: &Vec<Value>| -> Vec<Option<String>> {
        let cells = row.iter().enumerate().filter(|(column, _)| columns.is_empty() || columns.contains(column));
        cells.map(|(_, value)| value.to_literal().map(String::from)).collect()
    };
    let seen: HashSet<_> = earlier.rows.iter().map(identify).collect();
    later.rows.iter().all(|row| seen.contains(&identify(row)))
}
