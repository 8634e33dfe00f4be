//! Resolves the names of tables and columns.

use rusqlite::OptionalExtension as _;
use sqlparser::ast::{self, ObjectName};

use super::{
    error::{Result, failure, from_sqlite, refusal, unsupported},
    translator::{Operand, Translator, fold, quote},
    types::{Kind, Type},
};

#[derive(Clone)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) ty: Type,
    pub(super) source: Source,
}

#[derive(Clone, PartialEq)]
pub(super) enum Source {
    /// A table's column, with its declared type.
    Stored(String),
    Computed,
    /// The only column of a function in `FROM`.
    ArrayElement,
    /// An element of a row that `json_each` returns as an array.
    Field(usize),
}

impl Column {
    pub(super) fn computed(name: String, ty: Type) -> Self {
        Self { name, ty, source: Source::Computed }
    }

    pub(super) fn known_type(&self) -> Result<Type> {
        match &self.source {
            Source::Stored(declared) if self.ty.is_unknown() => Err(refusal(
                format_args!("does not know the type {declared:?} of column {:?}", self.name),
                "declare it as TEXT or another supported type in the migration's .sqlite.sql variant",
            )),
            _ => Ok(self.ty),
        }
    }

    pub(super) fn is_serial(&self) -> bool {
        matches!(&self.source, Source::Stored(declared) if declared.to_ascii_lowercase().contains("serial"))
    }

    /// Whether SQLite numbers this column itself if it is the primary key.
    pub(super) fn is_integer_key_type(&self) -> bool {
        matches!(&self.source, Source::Stored(declared) if declared.eq_ignore_ascii_case("integer"))
    }

    /// Whether equal values of this column are stored alike.
    pub(super) fn is_comparable_as_stored(&self) -> bool {
        let has_one_form = |kind: Kind| {
            kind.is_integer() || matches!(kind, Kind::Text | Kind::Bytes | Kind::Double | Kind::Date | Kind::Uuid)
        };
        matches!(self.source, Source::Stored(_) | Source::Computed) && self.ty.is(has_one_form)
    }

    /// Reads the column directly where possible, so that its indexes apply.
    fn read(&self, table: Option<&str>, sql_name: &str) -> Result<Operand> {
        let ty = self.known_type()?;
        let table = table.map(|table| quote(table) + ".").unwrap_or_default();
        let sql = match self.source {
            Source::ArrayElement => format!("{table}value"),
            Source::Field(index) => format!("json_extract({table}value, '$[{index}]')"),
            _ => table + sql_name,
        };
        let is_canonical = self.source == Source::Computed || self.is_comparable_as_stored();
        Ok(if is_canonical { Operand::new(sql, ty) } else { Operand::load(sql, ty) })
    }
}

/// The quoted name of a column in the translation. SQLite cannot tell names apart that are equal but for their case.
pub(super) fn sql_name(columns: &[Column], index: usize) -> String {
    let name = &columns[index].name;
    let is_repeated = columns[..index].iter().any(|column| column.name.eq_ignore_ascii_case(name));
    quote(&if is_repeated { format!("column {index}") } else { name.clone() })
}

/// A table, a view or a subquery, under the name by which the statement refers to it.
#[derive(Clone)]
pub(super) struct Relation {
    pub(super) name: String,
    pub(super) columns: Vec<Column>,
}

impl Relation {
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }
}

/// The tables of one query.
#[derive(Default)]
pub(super) struct Scope {
    pub(super) relations: Vec<Relation>,
    /// The columns that `USING` has merged.
    pub(super) merged: Vec<String>,
    /// The relations for which an outer join can supply nulls.
    pub(super) optional: Vec<String>,
    /// In `RETURNING`, SQLite knows the table by its own name and not by its alias.
    pub(super) returning: Option<String>,
}

impl Scope {
    fn read(&self, relation: &Relation, index: usize) -> Result<Operand> {
        let table = self.returning.as_ref().unwrap_or(&relation.name);
        relation.columns[index].read(Some(table), &sql_name(&relation.columns, index))
    }

    fn find(&self, table: Option<&str>, name: &str) -> Result<Option<Operand>> {
        let mut found = self
            .relations
            .iter()
            .filter(|relation| table.is_none_or(|table| table == relation.name))
            .flat_map(|relation| (0..relation.columns.len()).map(move |index| (relation, index)))
            .filter(|(relation, index)| relation.columns[*index].name == name);
        let Some((relation, index)) = found.next() else { return Ok(None) };
        if table.is_none() && self.merged.iter().any(|merged| merged == name) {
            return relation.columns[index].read(None, &quote(name)).map(Some);
        }
        if found.next().is_some() {
            return Err(failure("42702", format_args!("column reference {name:?} is ambiguous; add its table")));
        }
        self.read(relation, index).map(Some)
    }

    /// The columns of `*` or `table.*`.
    pub(super) fn expand(&self, table: Option<&str>) -> Result<Vec<(String, Operand)>> {
        let merged = if table.is_none() { self.merged.as_slice() } else { &[] };
        let mut columns = Vec::new();
        for name in merged {
            columns.extend(self.find(None, name)?.map(|operand| (name.clone(), operand)));
        }
        for relation in self.relations.iter().filter(|relation| table.is_none_or(|table| table == relation.name)) {
            for (index, column) in relation.columns.iter().enumerate().filter(|(_, it)| !merged.contains(&it.name)) {
                columns.push((column.name.clone(), self.read(relation, index)?));
            }
        }
        if columns.is_empty() {
            return Err(failure(
                "42P01",
                format_args!("missing FROM-clause entry for {}.*", table.unwrap_or_default()),
            ));
        }
        Ok(columns)
    }
}

pub(super) enum Definition {
    /// With its `CREATE TABLE` statement.
    Table(Relation, String),
    View(Box<ast::CreateView>),
}

/// The name of a table or a column. The embedded engine has one schema, which stands for `public`.
pub(super) fn simple_name(name: &ObjectName) -> Result<String> {
    let parts: Option<Vec<_>> = name.0.iter().map(|part| part.as_ident().map(fold)).collect();
    match parts.as_deref() {
        Some([name]) => Ok(name.clone()),
        Some([schema, name]) if schema == "public" => Ok(name.clone()),
        _ => Err(unsupported(format_args!("the qualified name {name}"))),
    }
}

impl Translator<'_> {
    pub(super) fn scope(&mut self) -> &mut Scope {
        self.scopes.last_mut().expect("each query pushes a scope")
    }

    pub(super) fn find_column(&self, table: Option<&str>, name: &str) -> Result<Option<Operand>> {
        self.scopes.iter().rev().find_map(|scope| scope.find(table, name).transpose()).transpose()
    }

    pub(super) fn column(&self, table: Option<&str>, name: &str) -> Result<Operand> {
        if let Some(operand) = self.find_column(table, name)? {
            return Ok(operand);
        }
        let mut relations = self.scopes.iter().rev().flat_map(|scope| &scope.relations);
        match relations.find(|relation| table.is_none() && relation.name == name).map(|it| it.columns.as_slice()) {
            // The name of a function in FROM stands for its value.
            Some([column]) if column.source == Source::ArrayElement => column.read(Some(name), ""),
            Some(_) => Err(unsupported(format_args!("the whole row {name:?} outside to_json and json_agg"))),
            None => {
                let table = table.map(|table| format!("{table}.")).unwrap_or_default();
                Err(failure("42703", format_args!("column {table}{name:?} does not exist")))
            }
        }
    }

    pub(super) fn definition(&self, name: &str) -> Result<Definition> {
        let find =
            "SELECT type = 'view', sql FROM sqlite_schema WHERE type IN ('table', 'view') AND name = ?1 COLLATE NOCASE";
        let found = self.connection.query_row(find, [name], |row| Ok((row.get(0)?, row.get(1)?))).optional();
        let (is_view, sql): (bool, String) = found
            .map_err(from_sqlite)?
            .ok_or_else(|| failure("42P01", format_args!("relation {name:?} does not exist")))?;
        if is_view {
            return match super::parse(&sql) {
                Ok(ast::Statement::CreateView(view)) => Ok(Definition::View(Box::new(view))),
                _ => Err(unsupported(format_args!("the definition of view {name:?}"))),
            };
        }
        // The guard refuses this statement for the host's tables.
        let all = self.connection.prepare(&format!("SELECT * FROM main.{}", quote(name))).map_err(from_sqlite)?;
        let columns = all.columns().map(|column| {
            // SQLite keeps the case of every name, and PostgreSQL only that of quoted ones.
            let name = column.name();
            let is_quoted = sql.contains(&quote(name)) || sql.contains(&format!("`{name}`"));
            let declared = column.decl_type().unwrap_or_default();
            Column {
                name: if is_quoted { name.to_owned() } else { name.to_ascii_lowercase() },
                ty: Type::parse(declared).filter(|ty| ty.kind != Kind::Interval).unwrap_or(Kind::Unknown.into()),
                source: Source::Stored(declared.to_owned()),
            }
        });
        Ok(Definition::Table(Relation { name: name.to_owned(), columns: columns.collect() }, sql))
    }
}
