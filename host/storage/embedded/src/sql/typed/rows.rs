//! Rows as values: whole rows in JSON functions, `LATERAL` subqueries and set-returning functions.
//!
//! In SQLite only a table function can refer to the tables before it, so the latter two pass through `json_each`.

use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments, SelectItem};

use super::{
    error::{Result, failure, unsupported},
    query::Translated,
    scope::{Column, Relation, Scope, Source, simple_name},
    translator::{Operand, Translator, fold, join, quote},
    types::{Kind, Type},
};

fn fields(columns: impl IntoIterator<Item = (String, Type)>) -> Vec<Column> {
    let column = |(index, (name, ty))| Column { name, ty, source: Source::Field(index) };
    columns.into_iter().enumerate().map(column).collect()
}

pub(super) fn plain_arguments(arguments: &[FunctionArg]) -> Option<Vec<&Expr>> {
    let plain = arguments.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    plain.collect()
}

/// The column name and the array of each item, if a select list has only calls of `unnest`.
pub(super) fn unnest_calls(items: &[SelectItem]) -> Option<Vec<(String, &Expr)>> {
    let calls = items.iter().map(|item| {
        let (name, call) = match item {
            SelectItem::UnnamedExpr(Expr::Function(call)) => ("unnest".to_owned(), call),
            SelectItem::ExprWithAlias { expr: Expr::Function(call), alias } => (fold(alias), call),
            _ => return None,
        };
        let FunctionArguments::List(list) = &call.args else { return None };
        let [array] = plain_arguments(&list.args)?[..] else { return None };
        simple_name(&call.name).is_ok_and(|name| name == "unnest").then_some((name, array))
    });
    calls.collect::<Option<Vec<_>>>().filter(|calls| !calls.is_empty())
}

impl Translator<'_> {
    /// The row as a JSON object, if the argument is `table` or `table.*`.
    pub(super) fn whole_row(&self, argument: &FunctionArgExpr) -> Result<Option<Operand>> {
        let name = match argument {
            FunctionArgExpr::QualifiedWildcard(table) => simple_name(table)?,
            FunctionArgExpr::Expr(Expr::Identifier(name)) if self.find_column(None, &fold(name))?.is_none() => {
                fold(name)
            }
            _ => return Ok(None),
        };
        let mut relations =
            self.scopes.iter().rev().flat_map(|scope| scope.relations.iter().map(move |it| (scope, it)));
        let Some((scope, relation)) = relations.find(|(_, relation)| relation.name == name) else { return Ok(None) };
        let members = scope.expand(Some(&name))?.into_iter().flat_map(|(name, value)| [Operand::text(&name), value]);
        let row = Operand::call("json_row", Kind::Json, &members.collect::<Vec<_>>());
        let marker = match relation.columns.first().map(|column| &column.source) {
            Some(Source::ArrayElement) => return Ok(None),
            _ if !scope.optional.contains(&name) => return Ok(Some(row)),
            Some(Source::Stored(_)) => "_rowid_",
            Some(Source::Field(_)) => "key",
            _ => return Err(unsupported(format_args!("the whole row of the subquery {name:?} in an outer join"))),
        };
        // A row that an outer join did not find is null, not an object of nulls.
        let sql = format!("CASE WHEN {}.{marker} IS NOT NULL THEN {} END", quote(&name), row.sql);
        Ok(Some(Operand::new(sql, Kind::Json)))
    }

    /// A scalar subquery that joins the JSON text that `element` gives for each row to an array. Null without rows.
    fn collect_rows(&mut self, rows: &Translated, element: impl FnOnce(String) -> String) -> String {
        let (from, values) = self.positional(rows);
        let values = values.iter().map(|value| Operand::call("array_element", Kind::Text, [value]).sql);
        format!("(SELECT '[' || group_concat({}) || ']' FROM {from})", element(join(values)))
    }

    /// `ARRAY(SELECT ...)`.
    pub(super) fn array_of_rows(&mut self, rows: &Translated) -> Result<Operand> {
        let [column] = rows.columns.as_slice() else {
            return Err(failure("42601", "subquery must return only one column"));
        };
        if column.ty.is_array {
            return Err(unsupported("arrays with more than one dimension"));
        }
        Ok(Operand::new(format!("coalesce({}, '[]')", self.collect_rows(rows, |value| value)), column.ty.array()))
    }

    /// The `FROM` item for a `LATERAL` subquery.
    pub(super) fn lateral(&mut self, rows: Translated) -> Translated {
        let array = self.collect_rows(&rows, |values| format!("'[' || concat_ws(',', {values}) || ']'"));
        let columns = fields(rows.columns.into_iter().map(|column| (column.name, column.ty)));
        Translated { sql: format!("json_each({array})"), columns }
    }

    /// The values of `generate_series` or `jsonb_array_elements`, as an array.
    pub(super) fn function_values(&mut self, name: &str, mut arguments: Vec<Operand>) -> Result<Operand> {
        let refused = || unsupported(format_args!("this call of {name} in FROM"));
        match (name.strip_suffix("_text").unwrap_or(name), arguments.len()) {
            (function @ ("json_array_elements" | "jsonb_array_elements"), 1) => {
                let kind = if function.starts_with("jsonb") { Kind::Jsonb } else { Kind::Json };
                let element = Type::from(if function == name { kind } else { Kind::Text });
                Ok(Operand::call("json_elements", element.array(), [&self.expect(arguments.remove(0), kind)?]))
            }
            (_, 2 | 3) if name == "generate_series" => {
                let step = arguments.split_off(2).pop();
                let (ty, step) = match (Type::common(arguments.iter().map(|bound| bound.ty))?.scalar(), step) {
                    (Some(kind), step) if kind.is_integer() => {
                        let step = step.unwrap_or_else(|| Operand::new("1".to_owned(), Kind::Integer));
                        (kind.max(Kind::Integer).max(step.ty.kind.min(Kind::BigInt)), self.expect(step, Kind::BigInt)?)
                    }
                    (Some(Kind::Timestamp), Some(step)) => (Kind::Timestamp, self.expect(step, Kind::Interval)?),
                    (Some(kind), Some(step)) if kind.is_time() => {
                        (Kind::TimestampTz, self.expect(step, Kind::Interval)?)
                    }
                    _ => return Err(refused()),
                };
                let (first, last) = (self.coerce(arguments.remove(0), ty)?, self.coerce(arguments.remove(0), ty)?);
                Ok(Operand::call("series", Type::from(ty).array(), [&first, &last, &step]))
            }
            _ => Err(refused()),
        }
    }

    /// `SELECT unnest(a), unnest(b)` without further clauses.
    pub(super) fn select_unnest(&mut self, calls: Vec<(String, &Expr)>) -> Result<Translated> {
        let arrays = self.expressions(calls.iter().map(|(_, array)| *array))?;
        let (rows, name) = (unnest(&arrays, "unnest", false)?, self.unique_name());
        let from = format!("{} AS {}", rows.sql, quote(&name));
        let scope = Scope { relations: vec![Relation { name, columns: rows.columns }], ..Scope::default() };
        let values = scope.expand(None)?;
        let columns = calls.into_iter().zip(&values).map(|((name, _), (_, value))| Column::computed(name, value.ty));
        let sql = format!("SELECT {} FROM {from}", join(values.iter().map(|(_, value)| value.collated())));
        Ok(Translated { sql, columns: columns.collect() })
    }
}

/// The `FROM` item for the elements of arrays. `name` is the name of its column if there is one array.
pub(super) fn unnest(arrays: &[Operand], name: &str, with_ordinality: bool) -> Result<Translated> {
    if arrays.is_empty() || arrays.iter().any(|array| !array.ty.is_array) {
        return Err(failure("42883", "unnest needs an array; cast a parameter, as in $1::text[]"));
    }
    if let ([array], false) = (arrays, with_ordinality) {
        let column = Column { name: name.to_owned(), ty: array.ty.element(), source: Source::ArrayElement };
        return Ok(Translated { sql: format!("json_each({})", array.sql), columns: vec![column] });
    }
    let name = if arrays.len() == 1 { name } else { "unnest" };
    let elements = arrays.iter().map(|array| (name.to_owned(), array.ty.element()));
    let columns = fields(elements.chain(with_ordinality.then(|| ("ordinality".to_owned(), Kind::BigInt.into()))));
    Ok(Translated { sql: format!("json_each({})", Operand::call("zip", Kind::Text, arrays).sql), columns })
}
