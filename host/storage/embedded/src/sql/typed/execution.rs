//! Executes a typed statement, from its syntax tree or from its plan.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use rusqlite::{Connection, types::Value as Stored};
use sprag_core::sql::{Mode, Rows, Statement};
use sqlparser::ast;

use super::{
    convert,
    draws::Draws,
    error::{Result, from_sqlite, unsupported},
    plans::{Plan, Plans, SHORT_QUERY},
    translator::Translator,
    types::Kind,
    violation::Diagnosis,
    write::is_write,
};
use crate::sql::{access, results};

/// Translates and executes a statement, and keeps its plan.
pub(super) fn execute(
    connection: &Connection,
    plans: &Plans,
    statement: &Statement,
    tree: &ast::Statement,
    draws: Option<&Draws<'_>>,
) -> Result<Rows> {
    let mut translator = Translator::new(connection, &statement.parameters);
    translator.draws = draws;
    if let Mode::Text { parameter_types } = &statement.mode {
        translator.declare_parameters(parameter_types)?;
        translator.keeps_attempt = true;
        translator.has_binary_parameters = true;
    }
    let translated = translator.statement(tree)?;
    let attempt = translator.attempt.take();
    let (bindings, bound): (_, Vec<_>) = translator.finish()?.into_iter().unzip();
    if translated.columns.iter().any(|column| column.ty.kind == Kind::Interval) {
        return Err(unsupported("an interval as a result"));
    }
    // Not from the connection's cache, or the guard would not see the statement.
    let mut prepared = connection.prepare(&translated.sql).map_err(from_sqlite)?;
    let (access, is_write) = (access::save(), is_write(tree));
    let plan = Arc::new(Plan { translated, bindings, attempt, access, is_write, was_short: false.into() });
    plans.insert(statement, Arc::clone(&plan));
    run(connection, &mut prepared, statement, &plan, &bound, draws)
}

pub(super) fn repeat(
    connection: &Connection,
    statement: &Statement,
    plan: &Plan,
    draws: Option<&Draws<'_>>,
) -> Result<Rows> {
    access::restore(&plan.access);
    let bound = plan.bindings.iter().map(|binding| binding.evaluate(statement, draws)).collect::<Result<Vec<_>>>()?;
    let mut prepared = connection.prepare_cached(&plan.translated.sql).map_err(from_sqlite)?;
    run(connection, &mut prepared, statement, plan, &bound, draws)
}

fn run(
    connection: &Connection,
    prepared: &mut rusqlite::Statement<'_>,
    statement: &Statement,
    plan: &Plan,
    bound: &[Stored],
    draws: Option<&Draws<'_>>,
) -> Result<Rows> {
    let (columns, started) = (&plan.translated.columns, sprag_clock::real::instant());
    for (index, value) in bound.iter().enumerate().take(prepared.parameter_count()) {
        prepared.raw_bind_parameter(index + 1, value).map_err(from_sqlite)?;
    }
    let names = columns.iter().map(|column| column.name.clone()).collect();
    let to_value = if statement.mode.is_text() { convert::to_text_result } else { convert::to_result };
    let convert = |index: usize, stored: rusqlite::types::ValueRef<'_>| to_value(stored, columns[index].ty);
    let collect = || results::collect(prepared, statement, names, convert, from_sqlite);
    let collected = match draws {
        Some(draws) => draws.record(collect),
        None => collect(),
    };
    plan.was_short.store(started.elapsed() < SHORT_QUERY / 2, Relaxed);
    let mut rows = match (collected, &plan.attempt) {
        (Err(error), Some(attempt)) => return Err(Diagnosis { connection, attempt, bound }.explain(error)),
        (result, _) => result?,
    };
    if statement.mode.is_text() {
        rows.column_types = columns.iter().map(|column| column.ty.describe()).collect();
    }
    // Unlike the connection's total, this count leaves out the rows that foreign keys changed.
    Ok(if prepared.readonly() { rows } else { Rows { affected: connection.changes(), is_write: true, ..rows } })
}
