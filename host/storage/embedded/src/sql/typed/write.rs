//! Translates `INSERT`, `UPDATE` and `DELETE`.

use std::fmt::Display;

use sprag_core::sql::{StatementError, Value};
use sqlparser::ast::{
    self, AssignmentTarget, ConflictTarget, Expr, FromTable, OnConflictAction, OnInsert, SelectItem, SetExpr,
    Statement, TableFactor, TableObject, UpdateTableFromKind,
};

use super::{
    binding::Binding,
    constraints,
    defaults::Defaults,
    error::{Result, failure, from_sqlite, refusal, unsupported},
    query::Translated,
    scope::{Column, Definition, Relation, Scope, simple_name},
    translator::{Operand, Translator, fold, join, quote},
    types::Kind,
};
use crate::serials::SerialColumn;

/// The statement that a `WITH` clause precedes, if it is not a query.
fn inner_write(query: &ast::Query) -> Option<&Statement> {
    match &*query.body {
        SetExpr::Insert(write) | SetExpr::Update(write) | SetExpr::Delete(write) => Some(write),
        _ => None,
    }
}

pub(super) fn is_write(statement: &Statement) -> bool {
    match statement {
        Statement::Query(query) => inner_write(query).is_some(),
        other => matches!(other, Statement::Insert(_) | Statement::Update(_) | Statement::Delete(_)),
    }
}

fn is_default(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(name) if name.quote_style.is_none() && fold(name) == "default")
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Change {
    Insert,
    /// An insert with `ON CONFLICT`, which may write other values than its own.
    Upsert,
    Update,
    Delete,
}

/// The rows that a statement tries to write or delete, for explaining a constraint violation.
pub(super) struct Attempt {
    pub(super) change: Change,
    pub(super) table: String,
    pub(super) relation: Relation,
    /// A query with each column of the table, and then the row id.
    pub(super) rows: String,
}

/// The names of columns, each with the SQL of its new value.
type NewValues = Vec<(String, String)>;

fn set_list(values: &[(String, String)]) -> String {
    join(values.iter().map(|(column, value)| format!("{} = {value}", quote(column))))
}

/// The table that a statement writes.
struct Target {
    /// Its stored name.
    name: String,
    relation: Relation,
    /// Its `CREATE TABLE` statement.
    definition: String,
}

impl Target {
    fn sql(&self) -> String {
        format!("main.{} AS {}", quote(&self.name), quote(&self.relation.name))
    }

    fn column(&self, name: &ast::ObjectName) -> Result<&Column> {
        let name = simple_name(name)?;
        let missing = || failure("42703", format_args!("column {name:?} of relation {:?} does not exist", self.name));
        self.relation.column(&name).ok_or_else(missing)
    }
}

/// Numbers one column of the inserted rows.
struct Sequence {
    /// As PostgreSQL would name it.
    name: String,
    kind: Kind,
    slot: usize,
    /// The SQL for the number after which the statement continues.
    last: String,
}

impl Sequence {
    /// The SQL for the statement's `count`-th number.
    fn number(&self, count: impl Display) -> String {
        let number = Operand::new(format!("({} + {count})", self.last), Kind::BigInt);
        let checked = Operand::call("serial", self.kind, [&number, &Operand::text(&self.name)]);
        format!("sprag_serial({}, {})", self.slot, checked.sql)
    }
}

impl Translator<'_> {
    pub(super) fn statement(&mut self, statement: &Statement) -> Result<Translated> {
        match statement {
            Statement::Query(query) => match inner_write(query) {
                Some(write) => {
                    let with = self.with(query.with.as_ref())?;
                    let write = self.statement(write)?;
                    if let Some(attempt) = &mut self.attempt {
                        attempt.rows.insert_str(0, &with);
                    }
                    Ok(Translated { sql: with + &write.sql, ..write })
                }
                None => self.query(query, &[]),
            },
            Statement::Insert(insert) => self.insert(insert),
            Statement::Update(update) => self.update(update),
            Statement::Delete(delete) => self.delete(delete),
            Statement::Set(_) | Statement::ShowVariable { .. } => {
                Err(refusal("has no settings for SET or SHOW", "develop this handler on PostgreSQL"))
            }
            Statement::Merge(_) => Err(unsupported("MERGE (use INSERT ... ON CONFLICT)")),
            _ => Err(StatementError::Refused(
                "handlers can run SELECT, INSERT, UPDATE and DELETE; create tables in a migration".to_owned(),
            )),
        }
    }

    /// `source` is the text after `FROM` that gives the rows for `values`.
    fn keep_attempt(&mut self, target: &Target, change: Change, values: &[(String, String)], source: impl Display) {
        if !self.keeps_attempt {
            return;
        }
        let value = |name: &str| match values.iter().find(|(column, _)| column == name) {
            Some((_, value)) => value.clone(),
            None if matches!(change, Change::Insert | Change::Upsert) => "NULL".to_owned(),
            None => format!("{}.{}", quote(&target.relation.name), quote(name)),
        };
        let names = target.relation.columns.iter().map(|column| column.name.as_str()).chain(["_rowid_"]);
        let rows = format!("SELECT {} FROM {source}", join(names.map(value)));
        self.attempt = Some(Attempt { change, table: target.name.clone(), relation: target.relation.clone(), rows });
    }

    fn target(&mut self, name: &ast::ObjectName, alias: Option<&ast::Ident>) -> Result<Target> {
        let name = simple_name(name)?;
        let Definition::Table(mut relation, definition) = self.definition(&name)? else {
            return Err(unsupported("a write to a view"));
        };
        relation.name = alias.map_or(relation.name, fold);
        Ok(Target { name, relation, definition })
    }

    /// Also opens the statement's scope.
    fn enter_target(&mut self, table: &ast::TableWithJoins) -> Result<Target> {
        let (TableFactor::Table { name, alias, args: None, .. }, []) = (&table.relation, table.joins.as_slice()) else {
            return Err(unsupported(table));
        };
        let target = self.target(name, alias.as_ref().map(|alias| &alias.name))?;
        self.scopes.push(Scope { relations: vec![target.relation.clone()], ..Scope::default() });
        Ok(target)
    }

    fn returning(&mut self, sql: String, target: Target, items: Option<&[SelectItem]>) -> Result<Translated> {
        let Some(items) = items else { return Ok(Translated { sql, columns: Vec::new() }) };
        let own = Scope { relations: vec![target.relation], returning: Some(target.name.clone()), ..Scope::default() };
        let joined = std::mem::replace(&mut self.scopes, vec![own]);
        let has_other_tables = joined.last().is_some_and(|scope| scope.relations.len() > 1);
        self.changed_table = Some(target.name);
        let results = self.results(items, &[]);
        if has_other_tables && (results.is_err() || items.iter().any(|item| matches!(item, SelectItem::Wildcard(_)))) {
            self.scopes = joined;
            self.results(items, &[])?;
            return Err(unsupported("columns of other tables in RETURNING (name those of the changed table)"));
        }
        let results = results?;
        Ok(Translated { sql: format!("{sql} RETURNING {}", results.sql), ..results })
    }

    /// Whether a column is part of the primary key and lacks `NOT NULL`. SQLite would accept null there.
    fn is_nullable_key(&self, target: &Target, column: &Column) -> Result<bool> {
        let metadata = self.connection.column_metadata(Some("main"), target.name.as_str(), column.name.as_str());
        let (_, _, is_not_null, is_key, _) = metadata.map_err(from_sqlite)?;
        Ok(is_key && !is_not_null)
    }

    /// The SQL that writes a value to a column.
    fn store(&mut self, target: &Target, column: &Column, value: Operand) -> Result<String> {
        let sql = self.assign(value, &column.name, column.known_type()?)?;
        if !self.is_nullable_key(target, column)? {
            return Ok(sql);
        }
        Ok(format!("coalesce({sql}, {})", Operand::call("null_key", Kind::Text, [&Operand::text(&column.name)]).sql))
    }

    fn store_default(&mut self, target: &Target, defaults: &Defaults, column: &Column) -> Result<String> {
        let value = self.default_value(defaults, column)?;
        self.store(target, column, value)
    }

    fn assignments(&mut self, target: &Target, assignments: &[ast::Assignment]) -> Result<NewValues> {
        let (mut list, mut assigned) = (Vec::new(), Vec::new());
        for assignment in assignments {
            let pairs: Vec<_> = match (&assignment.target, &assignment.value) {
                (AssignmentTarget::ColumnName(name), value) => vec![(name, value)],
                (AssignmentTarget::Tuple(names), Expr::Tuple(values)) if names.len() == values.len() => {
                    names.iter().zip(values).collect()
                }
                _ => return Err(unsupported(format_args!("SET {assignment}"))),
            };
            for (name, value) in pairs {
                let column = target.column(name)?;
                if assigned.contains(&&column.name) {
                    return Err(failure("42601", format_args!("multiple assignments to column {:?}", column.name)));
                }
                assigned.push(&column.name);
                let sql = if is_default(value) {
                    self.store_default(target, &Defaults::parse(&target.definition)?, column)?
                } else {
                    let value = self.expression(value)?;
                    self.store(target, column, value)?
                };
                list.push((column.name.clone(), sql));
            }
        }
        Ok(list)
    }

    fn update(&mut self, update: &ast::Update) -> Result<Translated> {
        if update.or.is_some() || update.limit.is_some() || !update.order_by.is_empty() {
            return Err(failure("42601", "UPDATE has no OR, ORDER BY or LIMIT in PostgreSQL"));
        }
        let target = self.enter_target(&update.table)?;
        let mut from = match &update.from {
            Some(UpdateTableFromKind::AfterSet(from) | UpdateTableFromKind::BeforeSet(from)) => {
                self.tables(" FROM ", from)?
            }
            None => String::new(),
        };
        // PostgreSQL reads the condition first, which decides the type of a parameter that both clauses use.
        let filter = self.filter(" WHERE ", update.selection.as_ref())?;
        let values = self.assignments(&target, &update.assignments)?;
        let others = from.replacen(" FROM ", ", ", 1);
        self.keep_attempt(&target, Change::Update, &values, format_args!("{}{others}{filter}", target.sql()));
        let assignments = set_list(&values);
        // With a FROM clause, SQLite computes all new values before it changes a row that a subquery might read.
        if from.is_empty() && assignments.contains("SELECT ") {
            from = " FROM (SELECT 1)".to_owned();
        }
        let sql = format!("UPDATE {} SET {assignments}{from}{filter}", target.sql());
        self.returning(sql, target, update.returning.as_deref())
    }

    fn delete(&mut self, delete: &ast::Delete) -> Result<Translated> {
        let table = match &delete.from {
            FromTable::WithFromKeyword(tables) if delete.limit.is_none() && delete.order_by.is_empty() => {
                tables.as_slice()
            }
            _ => &[],
        };
        let [table] = table else { return Err(failure("42601", "DELETE takes one table, and no ORDER BY or LIMIT")) };
        let target = self.enter_target(table)?;
        let using = self.tables(" FROM ", delete.using.as_deref().unwrap_or_default())?;
        let mut filter = self.filter(" WHERE ", delete.selection.as_ref())?;
        if !using.is_empty() {
            filter = format!(" WHERE EXISTS (SELECT 1{using}{filter})");
        }
        self.keep_attempt(&target, Change::Delete, &[], format_args!("{}{filter}", target.sql()));
        self.returning(format!("DELETE FROM {}{filter}", target.sql()), target, delete.returning.as_deref())
    }

    fn insert(&mut self, insert: &ast::Insert) -> Result<Translated> {
        let (TableObject::TableName(name), None, false) =
            (&insert.table, &insert.or, insert.replace_into || insert.ignore)
        else {
            return Err(failure("42601", "PostgreSQL has no INSERT OR and no REPLACE; use ON CONFLICT"));
        };
        let target = self.target(name, insert.table_alias.as_ref().map(|alias| &alias.alias))?;
        let mut sql = format!("INSERT INTO {} {}", target.sql(), self.inserted_rows(&target, insert)?);
        match &insert.on {
            Some(OnInsert::OnConflict(conflict)) => sql += &self.on_conflict(&target, conflict)?,
            Some(other) => return Err(unsupported(other)),
            None => {}
        }
        self.returning(sql, target, insert.returning.as_deref())
    }

    /// The column list and the rows of an `INSERT`.
    fn inserted_rows(&mut self, target: &Target, insert: &ast::Insert) -> Result<String> {
        let mut columns = insert.columns.iter().map(|name| target.column(name)).collect::<Result<Vec<_>>>()?;
        if columns.is_empty() {
            columns.extend(&target.relation.columns);
        }
        if let Some(index) = (0..columns.len()).find(|it| columns[..*it].iter().any(|a| a.name == columns[*it].name)) {
            return Err(failure("42701", format_args!("column {:?} specified more than once", columns[index].name)));
        }
        let defaults = Defaults::parse(&target.definition)?;
        let check_width =
            |width: usize| match width == columns.len() || width < columns.len() && insert.columns.is_empty() {
                true => Ok(()),
                false => {
                    Err(failure("42601", format_args!("INSERT has {width} expressions for {} columns", columns.len())))
                }
            };
        let (mut written, mut rows, mut from) = (Vec::new(), vec![Vec::new()], None);
        match insert.source.as_deref() {
            None => {}
            Some(ast::Query { body, with: None, order_by: None, limit_clause: None, .. })
                if let SetExpr::Values(values) = &**body =>
            {
                let width = values.rows.first().map_or(0, |row| row.content.len());
                if values.rows.iter().any(|row| row.content.len() != width) {
                    return Err(failure("42601", "VALUES lists must all be the same length"));
                }
                check_width(width)?;
                rows = vec![Vec::new(); values.rows.len()];
                for (index, column) in columns.iter().enumerate().take(width) {
                    let cells = || values.rows.iter().map(|row| &row.content[index]);
                    if cells().all(is_default) {
                        continue;
                    }
                    written.push(&column.name);
                    let sequence =
                        if cells().any(is_default) { self.sequence(target, &defaults, column)? } else { None };
                    let mut count = 0;
                    for (row, cell) in rows.iter_mut().zip(cells()) {
                        row.push(if !is_default(cell) {
                            let value = self.expression(cell)?;
                            self.store(target, column, value)?
                        } else if let Some(sequence) = &sequence {
                            count += 1;
                            sequence.number(count)
                        } else {
                            self.store_default(target, &defaults, column)?
                        });
                    }
                }
            }
            Some(query) => {
                let hints: Vec<_> = columns.iter().map(|column| column.ty).collect();
                let selected = self.query(query, &hints)?;
                check_width(selected.columns.len())?;
                let (source, values) = self.positional(&selected);
                from = Some(source);
                for (column, value) in columns.iter().zip(values) {
                    written.push(&column.name);
                    rows[0].push(self.store(target, column, value)?);
                }
            }
        }
        for column in &target.relation.columns {
            if written.contains(&&column.name) {
                continue;
            }
            if let Some(sequence) = self.sequence(target, &defaults, column)? {
                for (index, row) in rows.iter_mut().enumerate() {
                    row.push(match from {
                        Some(_) => sequence.number("row_number() OVER ()"),
                        None => sequence.number(index + 1),
                    });
                }
            } else if defaults.has(column) || !column.is_integer_key_type() && self.is_nullable_key(target, column)? {
                // A default in SQLite's own SQL, from a `.sqlite.sql` migration, is left to SQLite.
                let Ok(value) = self.store_default(target, &defaults, column) else { continue };
                rows.iter_mut().for_each(|row| row.push(value.clone()));
            } else {
                continue;
            }
            written.push(&column.name);
        }
        let names = join(written.iter().map(|name| quote(name)));
        let change = if insert.on.is_some() { Change::Upsert } else { Change::Insert };
        let rows = match from {
            // Without WHERE, SQLite would read ON CONFLICT as a join condition.
            Some(from) => format!("SELECT {} FROM {from} WHERE 1", join(rows.remove(0))),
            None if written.is_empty() && rows.len() > 1 => return Err(unsupported("several rows of only defaults")),
            None if written.is_empty() => {
                self.keep_attempt(target, change, &[], "(SELECT 1)");
                return Ok("DEFAULT VALUES".to_owned());
            }
            None => format!("VALUES {}", join(rows.into_iter().map(|row| format!("({})", join(row))))),
        };
        let values: NewValues = written.into_iter().map(|name| (name.clone(), quote(name))).collect();
        let name = self.unique_name();
        self.keep_attempt(
            target,
            change,
            &values,
            format_args!("(WITH {name}({names}) AS ({rows}) SELECT * FROM {name})"),
        );
        Ok(format!("({names}) {rows}"))
    }

    /// `None` if an insert does not number the column. SQLite itself would leave a `SERIAL` null, and would give an
    /// `INTEGER PRIMARY KEY` the id of a deleted row.
    fn sequence(&mut self, target: &Target, defaults: &Defaults, column: &Column) -> Result<Option<Sequence>> {
        let is_numbered = column.is_serial() || !defaults.has(column) && self.is_row_id(target, column)?;
        let Some(draws) = self.draws.filter(|_| is_numbered) else { return Ok(None) };
        let serial = SerialColumn::new(&target.name, &column.name);
        let (slot, last) = draws.begin(serial.clone()).map_err(from_sqlite)?;
        let last = self.bind_variable(Binding::LastSerial(serial), Value::Integer(last), Kind::BigInt).sql;
        let kind = if column.is_serial() { column.known_type()?.kind } else { Kind::BigInt };
        Ok(Some(Sequence { name: format!("{}_{}_seq", target.name, column.name), kind, slot, last }))
    }

    fn is_row_id(&self, target: &Target, column: &Column) -> Result<bool> {
        if !column.is_integer_key_type() {
            return Ok(false);
        }
        let table = target.name.as_str();
        for other in &target.relation.columns {
            let metadata = self.connection.column_metadata(Some("main"), table, other.name.as_str());
            let (_, _, _, is_key, _) = metadata.map_err(from_sqlite)?;
            if is_key != (other.name == column.name) {
                return Ok(false);
            }
        }
        self.connection.column_exists(Some("main"), table, "_rowid_").map_err(from_sqlite)
    }

    fn on_conflict(&mut self, target: &Target, conflict: &ast::OnConflict) -> Result<String> {
        let mut sql = " ON CONFLICT".to_owned();
        match &conflict.conflict_target {
            Some(ConflictTarget::Columns { columns, predicate }) => {
                sql += &format!(" ({})", join(columns.iter().map(|name| quote(&fold(name)))));
                // The predicate selects a partial index, so it must stay as the migration wrote it.
                sql.extend(predicate.iter().map(|predicate| format!(" WHERE {predicate}")));
            }
            Some(ConflictTarget::OnConstraint(name)) => {
                let name = simple_name(name)?;
                let constraints = constraints::of_table(&target.name, &target.definition)?;
                let Some(key) = constraints.iter().find(|it| it.name == name && it.is_unique()) else {
                    let text = format!("constraint {name:?} for table {:?} does not exist", target.name);
                    return Err(failure("42704", text));
                };
                sql += &format!(" ({})", join(key.columns.iter().map(|column| quote(column))));
            }
            None => {}
        }
        let OnConflictAction::DoUpdate(update) = &conflict.action else { return Ok(sql + " DO NOTHING") };
        let excluded = Relation { name: "excluded".to_owned(), ..target.relation.clone() };
        self.scopes.push(Scope { relations: vec![target.relation.clone(), excluded], ..Scope::default() });
        let assignments = set_list(&self.assignments(target, &update.assignments)?);
        let filter = self.filter(" WHERE ", update.selection.as_ref())?;
        self.scopes.pop();
        Ok(format!("{sql} DO UPDATE SET {assignments}{filter}"))
    }
}
