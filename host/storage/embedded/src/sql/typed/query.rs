//! Translates queries.

use sprag_core::sql::Value;
use sqlparser::ast::{
    self, Distinct, Expr, GroupByExpr, JoinConstraint, JoinOperator, LimitClause, NamedWindowExpr, OrderByKind,
    OrderBySort, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, SetOperator, TableAlias, TableFactor,
};

use super::{
    error::{Result, failure, unsupported},
    expression::{column_name, require_order, without_parentheses},
    rows::{plain_arguments, unnest, unnest_calls},
    scope::{Column, Definition, Relation, Scope, simple_name, sql_name},
    translator::{Operand, Translator, fold, join, quote},
    types::{Kind, Type},
};

/// SQLite's limit on the columns of a result.
const MAX_COLUMNS: usize = 2_000;

/// A translated statement or subquery, and its result columns.
pub(super) struct Translated {
    pub(super) sql: String,
    pub(super) columns: Vec<Column>,
}

impl Translated {
    /// Applies a list of column aliases.
    fn rename<'n>(mut self, names: impl IntoIterator<Item = &'n ast::Ident>) -> Self {
        self.columns.iter_mut().zip(names).for_each(|(column, name)| column.name = fold(name));
        self
    }

    fn column_list(&self) -> String {
        join((0..self.columns.len()).map(|index| sql_name(&self.columns, index)))
    }
}

fn column_aliases(alias: Option<&TableAlias>) -> impl Iterator<Item = &ast::Ident> {
    alias.into_iter().flat_map(|alias| &alias.columns).map(|column| &column.name)
}

/// The index of the result column to which a term of `ORDER BY` or `GROUP BY` refers by name or position.
fn result_index(term: &Expr, results: &[Column]) -> Option<usize> {
    match without_parentheses(term) {
        Expr::Identifier(name) => results.iter().position(|column| column.name == fold(name)),
        Expr::Value(value) => value.to_string().parse::<usize>().ok()?.checked_sub(1).filter(|it| *it < results.len()),
        _ => None,
    }
}

fn has_only_results(select: &ast::Select) -> bool {
    let is_grouped = !matches!(&select.group_by, GroupByExpr::Expressions(terms, _) if terms.is_empty());
    let is_filtered = select.selection.is_some() || select.having.is_some() || select.distinct.is_some();
    select.from.is_empty() && select.into.is_none() && !is_grouped && !is_filtered
}

fn sort_key(key: &str, term: &ast::OrderByExpr) -> Result<String> {
    let is_descending = match term.options.sort {
        Some(OrderBySort::Using(_)) => return Err(unsupported(term)),
        Some(OrderBySort::Desc) => true,
        _ => false,
    };
    // Null is the largest value in PostgreSQL and the smallest in SQLite.
    let nulls = if term.options.nulls_first.unwrap_or(is_descending) { "FIRST" } else { "LAST" };
    Ok(format!("{key} {} NULLS {nulls}", if is_descending { "DESC" } else { "ASC" }))
}

/// SQLite would otherwise draw a new random value or time for each use of a column.
fn common_table(name: &str, columns: &str, sql: &str) -> String {
    let is_volatile = ["random(", "randomblob(", "sprag_clock("].iter().any(|call| sql.contains(call));
    format!("{name}({columns}) AS {}({sql})", if is_volatile { "MATERIALIZED " } else { "" })
}

impl Translator<'_> {
    /// `hints` are the types for result columns that are parameters or literals. Further ones are text.
    /// An unknown hint leaves such a column unknown, and the SQL unusable.
    pub(super) fn query(&mut self, query: &ast::Query, hints: &[Type]) -> Result<Translated> {
        self.nested(|this| {
            let outer_tables = this.common_tables.len();
            let with = this.with(query.with.as_ref())?;
            let order = match query.order_by.as_ref().map(|order| &order.kind) {
                Some(OrderByKind::Expressions(terms)) => terms.as_slice(),
                Some(OrderByKind::All(_)) => return Err(unsupported("ORDER BY ALL")),
                None => &[],
            };
            let mut result = this.query_body(&query.body, order, hints)?;
            // Row locks are left out, because runs that use SQL are serialised.
            result.sql = with + &result.sql + &this.limit(query)?;
            this.common_tables.truncate(outer_tables);
            Ok(result)
        })
    }

    pub(super) fn with(&mut self, with: Option<&ast::With>) -> Result<String> {
        let Some(with) = with else { return Ok(String::new()) };
        let mut tables = Vec::new();
        for table in &with.cte_tables {
            let (name, aliases) = (fold(&table.alias.name), || column_aliases(Some(&table.alias)));
            let known = self.common_tables.len();
            // The first branch of a recursive query gives the types of its columns.
            if let (true, SetExpr::SetOperation { left, .. }) = (with.recursive, &*table.query.body) {
                let columns = self.query_body(left, &[], &[])?.rename(aliases()).columns;
                self.common_tables.push(Relation { name: name.clone(), columns });
            }
            let rows = self.query(&table.query, &[])?.rename(aliases());
            tables.push(common_table(&quote(&name), &rows.column_list(), &rows.sql));
            self.common_tables.truncate(known);
            self.common_tables.push(Relation { name, columns: rows.columns });
        }
        Ok(format!("WITH {} ", join(tables)))
    }

    fn limit(&mut self, query: &ast::Query) -> Result<String> {
        let (mut limit, offset) = match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (limit.as_ref(), offset.as_ref().map(|offset| &offset.value))
            }
            Some(other) => return Err(unsupported(other)),
            None => (None, None),
        };
        match &query.fetch {
            Some(ast::Fetch { with_ties: false, percent: false, quantity: Some(count) }) => limit = Some(count),
            Some(other) => return Err(unsupported(other)),
            None if limit.is_none() && offset.is_none() => return Ok(String::new()),
            None => {}
        }
        let mut count = |expr: Option<&Expr>, clause: &str| {
            let count = expr.map_or(Ok(Operand::literal(Value::Null)), |expr| self.expression(expr))?;
            Ok(Operand::call(clause, Kind::BigInt, [&self.coerce(count, Kind::BigInt)?]).sql)
        };
        Ok(format!(" LIMIT coalesce({}, -1) OFFSET coalesce({}, 0)", count(limit, "limit")?, count(offset, "offset")?))
    }

    pub(super) fn order_by(&mut self, terms: &[ast::OrderByExpr], results: &[Column]) -> Result<String> {
        let mut keys = Vec::new();
        for term in terms {
            let (key, ty) = match result_index(&term.expr, results) {
                Some(index) => ((index + 1).to_string(), results[index].ty),
                None => self.standalone(&term.expr).map(|key| (key.collated(), key.ty))?,
            };
            require_order(ty)?;
            keys.push(sort_key(&key, term)?);
        }
        Ok(if keys.is_empty() { String::new() } else { format!(" ORDER BY {}", join(keys)) })
    }

    fn query_body(&mut self, body: &SetExpr, order: &[ast::OrderByExpr], hints: &[Type]) -> Result<Translated> {
        let rows = match body {
            SetExpr::Select(select)
                if has_only_results(select)
                    && let Some(calls) = unnest_calls(&select.projection) =>
            {
                self.select_unnest(calls)?
            }
            SetExpr::Select(select) => return self.select(select, order, hints),
            SetExpr::Query(query) => {
                let rows = self.query(query, hints)?;
                Translated { sql: format!("SELECT * FROM ({})", rows.sql), ..rows }
            }
            SetExpr::Values(values) => self.values(values)?,
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let operator = format!("{op} {set_quantifier}");
                if *op != SetOperator::Union && *set_quantifier == ast::SetQuantifier::All {
                    return Err(unsupported(operator));
                }
                self.nested(|this| this.set_operation(left, &operator, *op == SetOperator::Intersect, right))?
            }
            _ => return Err(unsupported("a write or a TABLE command inside a query")),
        };
        if order.is_empty() {
            return Ok(rows);
        }
        let types: Vec<_> = rows.columns.iter().map(|column| column.ty).collect();
        let rows = self.convert_columns(rows, &types)?;
        Ok(Translated { sql: rows.sql + &self.order_by(order, &rows.columns)?, columns: rows.columns })
    }

    fn set_operation(
        &mut self,
        left: &SetExpr,
        operator: &str,
        binds_tightly: bool,
        right: &SetExpr,
    ) -> Result<Translated> {
        let types_of = |rows: &Translated| rows.columns.iter().map(|column| column.ty).collect::<Vec<_>>();
        let is_compound = |body: &SetExpr| !matches!(body, SetExpr::Select(_));
        // A parameter or a literal takes its type from the other branch.
        let unknown = if is_compound(left) { Vec::new() } else { vec![Kind::Unknown.into(); MAX_COLUMNS] };
        let mut first = self.query_body(left, &[], &unknown)?;
        let hints = types_of(&first).into_iter().map(|ty| if ty.is_unknown() { Kind::Text.into() } else { ty });
        let second = self.query_body(right, &[], &hints.collect::<Vec<_>>())?;
        if types_of(&first).iter().any(|ty| ty.is_unknown()) {
            first = self.query_body(left, &[], &types_of(&second))?;
        }
        if first.columns.len() != second.columns.len() {
            return Err(failure("42601", format_args!("each {operator} query must have the same number of columns")));
        }
        let pairs = types_of(&first).into_iter().zip(types_of(&second));
        let types = pairs.map(|(left, right)| Type::common([left, right])).collect::<Result<Vec<_>>>()?;
        // A subquery also gives the branch PostgreSQL's precedence. Plain branches stay as they are, because SQLite
        // allows no recursive reference in a subquery.
        let mut branch = |rows: Translated, needs_subquery: bool| {
            let needs_cast = |(from, to): (Type, &Type)| {
                from.base() != *to && !(from.is(Kind::is_integer) && to.is(Kind::is_integer))
            };
            match needs_subquery || types_of(&rows).into_iter().zip(&types).any(needs_cast) {
                true => self.convert_columns(rows, &types),
                false => Ok(rows),
            }
        };
        let (first, second) = (branch(first, binds_tightly && is_compound(left))?, branch(second, is_compound(right))?);
        let columns = first.columns.into_iter().zip(types).map(|(column, ty)| Column::computed(column.name, ty));
        Ok(Translated { sql: format!("{} {operator} {}", first.sql, second.sql), columns: columns.collect() })
    }

    /// Returns a `FROM` item for a query's rows, and its columns by position.
    pub(super) fn positional(&mut self, rows: &Translated) -> (String, Vec<Operand>) {
        let columns =
            rows.columns.iter().enumerate().map(|(index, column)| Operand::new(format!("c{index}"), column.ty));
        let columns: Vec<_> = columns.collect();
        (self.subquery(&rows.sql, &join(columns.iter().map(|column| column.sql.clone()))), columns)
    }

    /// SQLite accepts column names only for a common table expression.
    fn subquery(&mut self, sql: &str, columns: &str) -> String {
        let name = self.unique_name();
        format!("(WITH {} SELECT * FROM {name})", common_table(&name, columns, sql))
    }

    fn convert_columns(&mut self, rows: Translated, types: &[Type]) -> Result<Translated> {
        let (from, values) = self.positional(&rows);
        let values = values.into_iter().zip(types).map(|(value, ty)| Ok(self.coerce(value, *ty)?.collated()));
        let sql = format!("SELECT {} FROM {from}", join(values.collect::<Result<Vec<_>>>()?));
        let columns = rows.columns.into_iter().zip(types).map(|(column, ty)| Column::computed(column.name, *ty));
        Ok(Translated { sql, columns: columns.collect() })
    }

    fn values(&mut self, values: &ast::Values) -> Result<Translated> {
        let rows = values.rows.iter().map(|row| self.expressions(&row.content)).collect::<Result<Vec<_>>>()?;
        let width = rows.first().map_or(0, Vec::len);
        if rows.iter().any(|row| row.len() != width) {
            return Err(failure("42601", "VALUES lists must all be the same length"));
        }
        let mut columns = Vec::new();
        for index in 0..width {
            let ty = Type::common(rows.iter().map(|row| row[index].ty))?;
            columns.push(Column::computed(format!("column{}", index + 1), ty));
        }
        let mut lists = Vec::new();
        for row in rows {
            let row =
                row.into_iter().zip(&columns).map(|(value, column)| Ok(self.coerce(value, column.ty)?.collated()));
            lists.push(format!("({})", join(row.collect::<Result<Vec<_>>>()?)));
        }
        Ok(Translated { sql: format!("SELECT * FROM (VALUES {})", join(lists)), columns })
    }

    fn select(&mut self, select: &ast::Select, order: &[ast::OrderByExpr], hints: &[Type]) -> Result<Translated> {
        if select.into.is_some() || select.top.is_some() || select.qualify.is_some() {
            return Err(unsupported("SELECT with INTO, TOP or QUALIFY"));
        }
        let distinct = if select.distinct == Some(Distinct::Distinct) { "DISTINCT " } else { "" };
        self.scopes.push(Scope::default());
        let from = self.tables(" FROM ", &select.from)?;
        let Translated { sql: results, columns } = self.results(&select.projection, hints)?;
        // SQLite has no empty select list.
        let results = if select.projection.is_empty() { "NULL".to_owned() } else { results };
        let mut sql = from + &self.filter(" WHERE ", select.selection.as_ref())?;
        let GroupByExpr::Expressions(terms, _) = &select.group_by else { return Err(unsupported("GROUP BY ALL")) };
        for (position, term) in terms.iter().enumerate() {
            let is_input = matches!(without_parentheses(term), Expr::Identifier(name) if self.find_column(None, &fold(name))?.is_some());
            sql += if position == 0 { " GROUP BY " } else { ", " };
            sql += &match result_index(term, &columns).filter(|_| !is_input) {
                Some(index) => (index + 1).to_string(),
                None => self.standalone(term)?.collated(),
            };
        }
        sql += &self.filter(" HAVING ", select.having.as_ref())?;
        for (position, window) in select.named_window.iter().enumerate() {
            let NamedWindowExpr::WindowSpec(definition) = &window.1 else { return Err(unsupported(window)) };
            sql += if position == 0 { " WINDOW " } else { ", " };
            sql += &format!("{} AS ({})", quote(&fold(&window.0)), self.window(definition)?);
        }
        let sql = match &select.distinct {
            Some(Distinct::On(keys)) => self.distinct_on(keys, order, (results, &columns), &sql)?,
            _ => format!("SELECT {distinct}{results}{sql}{}", self.order_by(order, &columns)?),
        };
        self.scopes.pop();
        Ok(Translated { sql, columns })
    }

    /// Numbers the rows of each key and keeps the first. `clauses` is the query from `FROM` on.
    fn distinct_on(
        &mut self,
        keys: &[Expr],
        order: &[ast::OrderByExpr],
        (mut results, visible): (String, &[Column]),
        clauses: &str,
    ) -> Result<String> {
        let (mut columns, mut positions) = (visible.to_vec(), Vec::new());
        for term in keys.iter().chain(order.iter().map(|term| &term.expr)) {
            let index = result_index(term, visible).unwrap_or(columns.len());
            if index == columns.len() {
                let value = self.standalone(term)?;
                results += &format!(", {}", value.collated());
                columns.push(Column::computed(String::new(), value.ty));
            }
            require_order(columns[index].ty)?;
            positions.push(index);
        }
        let (from, values) = self.positional(&Translated { sql: format!("SELECT {results}{clauses}"), columns });
        let mut terms: Vec<_> = positions.iter().map(|index| values[*index].collated()).collect();
        let sorted = terms.split_off(keys.len());
        let sorted = sorted.iter().zip(order).map(|(key, term)| sort_key(key, term));
        // PostgreSQL also sorts by the keys that ORDER BY does not name.
        let sorted = sorted.chain(terms.iter().map(|key| Ok(format!("{key} NULLS LAST"))));
        let sorted = join(sorted.collect::<Result<Vec<_>>>()?);
        let number = format!("row_number() OVER (PARTITION BY {} ORDER BY {sorted})", join(terms));
        let visible = join(values[..visible.len()].iter().map(Operand::collated));
        Ok(format!("SELECT {visible} FROM (SELECT *, {number} AS n FROM {from}) WHERE n = 1 ORDER BY {sorted}"))
    }

    pub(super) fn filter(&mut self, keyword: &str, condition: Option<&Expr>) -> Result<String> {
        condition.map_or(Ok(String::new()), |condition| Ok(keyword.to_owned() + &self.condition(condition)?))
    }

    /// A select list or a `RETURNING` list.
    pub(super) fn results(&mut self, items: &[SelectItem], hints: &[Type]) -> Result<Translated> {
        let mut results = Vec::new();
        for item in items {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    let value = self.expression(expr)?;
                    results.push((column_name(expr).unwrap_or_else(|| "?column?".to_owned()), value));
                }
                SelectItem::ExprWithAlias { expr, alias } => results.push((fold(alias), self.expression(expr)?)),
                SelectItem::Wildcard(_) => results.extend(self.scope().expand(None)?),
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), _) => {
                    results.extend(self.scope().expand(Some(&simple_name(table)?))?);
                }
                _ => return Err(unsupported(item)),
            }
        }
        let (mut values, mut columns) = (Vec::new(), Vec::new());
        for (index, (name, value)) in results.into_iter().enumerate() {
            let hint = hints.get(index).copied().unwrap_or(Kind::Text.into());
            let value = if hint.is_unknown() { value } else { self.resolve(value, hint)? };
            values.push(value.collated());
            columns.push(Column::computed(name, value.ty));
        }
        Ok(Translated { sql: join(values), columns })
    }

    /// Translates a `FROM` list and adds its tables to the current scope.
    pub(super) fn tables(&mut self, keyword: &str, tables: &[ast::TableWithJoins]) -> Result<String> {
        let mut items = Vec::new();
        for table in tables {
            let sql = self.joined_table(table)?;
            // In SQLite a comma binds as tightly as JOIN.
            items.push(if items.is_empty() || table.joins.is_empty() { sql } else { format!("({sql})") });
        }
        Ok(if items.is_empty() { String::new() } else { keyword.to_owned() + &join(items) })
    }

    fn joined_table(&mut self, table: &ast::TableWithJoins) -> Result<String> {
        let start = self.scope().relations.len();
        let mut sql = self.table(&table.relation)?;
        for step in &table.joins {
            let (keyword, constraint) = match &step.join_operator {
                JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => ("JOIN", on),
                JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => ("LEFT JOIN", on),
                JoinOperator::Right(on) | JoinOperator::RightOuter(on) => ("RIGHT JOIN", on),
                JoinOperator::FullOuter(on) => ("FULL JOIN", on),
                _ => return Err(unsupported(step)),
            };
            let middle = self.scope().relations.len();
            sql += &format!(" {keyword} {}", self.table(&step.relation)?);
            let Scope { relations, optional, .. } = self.scope();
            let nullable = match keyword {
                "LEFT JOIN" => &relations[middle..],
                "RIGHT JOIN" => &relations[start..middle],
                "FULL JOIN" => &relations[start..],
                _ => &[],
            };
            optional.extend(nullable.iter().map(|relation| relation.name.clone()));
            match constraint {
                JoinConstraint::On(condition) => sql += &self.filter(" ON ", Some(condition))?,
                JoinConstraint::Using(names) => {
                    let names = names.iter().map(simple_name).collect::<Result<Vec<_>>>()?;
                    sql += &format!(" USING ({})", join(names.iter().map(|name| quote(name))));
                    let scope = self.scope();
                    // SQLite compares these columns as they are stored.
                    for column in
                        scope.relations.iter().flat_map(|it| &it.columns).filter(|it| names.contains(&it.name))
                    {
                        if !column.is_comparable_as_stored() {
                            return Err(unsupported(format_args!("USING with a {} column (use ON)", column.ty)));
                        }
                    }
                    scope.merged.retain(|name| !names.contains(name));
                    scope.merged.splice(..0, names);
                }
                JoinConstraint::None => {}
                _ => return Err(unsupported(step)),
            }
        }
        Ok(sql)
    }

    fn table(&mut self, table: &TableFactor) -> Result<String> {
        let (name, alias, rows) = match table {
            TableFactor::Table { name: path, alias, args: None, sample: None, .. } => {
                let name = simple_name(path)?;
                let common = self.common_tables.iter().rfind(|table| path.0.len() == 1 && table.name == name);
                let (sql, definition) = match common {
                    Some(common) => (quote(&name), Definition::Table(common.clone(), String::new())),
                    // SQLite would read the changed rows, and PostgreSQL reads the old ones.
                    None if self.changed_table.as_ref() == Some(&name) => {
                        return Err(unsupported(
                            "a subquery on the changed table in RETURNING (use a second statement)",
                        ));
                    }
                    None => (format!("main.{}", quote(&name)), self.definition(&name)?),
                };
                match definition {
                    Definition::View(view) => (name, alias, self.view(&view)?),
                    Definition::Table(..) if column_aliases(alias.as_ref()).next().is_some() => {
                        return Err(unsupported(table));
                    }
                    Definition::Table(relation, _) => return Ok(self.add_table(sql, relation, alias.as_ref())),
                }
            }
            TableFactor::Derived { lateral: false, subquery, alias, sample: None } => {
                // A subquery in FROM does not see the tables beside it.
                let siblings = std::mem::take(self.scope());
                let rows = self.query(subquery, &[])?;
                *self.scope() = siblings;
                (self.unique_name(), alias, rows)
            }
            TableFactor::Derived { lateral: true, subquery, alias, sample: None } => {
                let rows = self.query(subquery, &[])?.rename(column_aliases(alias.as_ref()));
                let (Translated { sql, columns }, name) = (self.lateral(rows), self.unique_name());
                return Ok(self.add_table(sql, Relation { name, columns }, alias.as_ref()));
            }
            TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_ordinality, .. } => {
                return self.table_function("unnest", array_exprs.iter().collect(), *with_ordinality, alias.as_ref());
            }
            TableFactor::Table {
                name,
                alias,
                args: Some(ast::TableFunctionArgs { args, .. }),
                with_ordinality,
                ..
            }
            | TableFactor::Function { name, alias, args, with_ordinality, .. } => {
                let arguments = plain_arguments(args).ok_or_else(|| unsupported(table))?;
                return self.table_function(&simple_name(name)?, arguments, *with_ordinality, alias.as_ref());
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                return Ok(format!("({})", self.joined_table(table_with_joins)?));
            }
            _ => return Err(unsupported(table)),
        };
        let rows = rows.rename(column_aliases(alias.as_ref()));
        let sql = self.subquery(&rows.sql, &rows.column_list());
        Ok(self.add_table(sql, Relation { name, columns: rows.columns }, alias.as_ref()))
    }

    fn table_function(
        &mut self,
        function: &str,
        arguments: Vec<&Expr>,
        with_ordinality: bool,
        alias: Option<&TableAlias>,
    ) -> Result<String> {
        let arguments = self.expressions(arguments)?;
        let arrays = if function == "unnest" { arguments } else { vec![self.function_values(function, arguments)?] };
        let name = alias.map_or(function.to_owned(), |alias| fold(&alias.name));
        let column = if function.starts_with("json") { "value" } else { &name };
        let rows = unnest(&arrays, column, with_ordinality)?.rename(column_aliases(alias));
        Ok(self.add_table(rows.sql, Relation { name, columns: rows.columns }, None))
    }

    fn add_table(&mut self, sql: String, mut relation: Relation, alias: Option<&TableAlias>) -> String {
        relation.name = alias.map_or(relation.name, |alias| fold(&alias.name));
        let sql = format!("{sql} AS {}", quote(&relation.name));
        self.scope().relations.push(relation);
        sql
    }

    /// A view is translated like a subquery, because SQLite would compute its columns by its own rules.
    fn view(&mut self, view: &ast::CreateView) -> Result<Translated> {
        let outer = (std::mem::take(&mut self.scopes), std::mem::take(&mut self.common_tables));
        let rows = self.query(&view.query, &[]);
        (self.scopes, self.common_tables) = outer;
        Ok(rows?.rename(view.columns.iter().map(|column| &column.name)))
    }
}
