//! Collects the server's messages for a handler's statement, within the handler's limits.

use std::io;

use postgres_protocol::message::backend::{DataRowBody, Message};
use sprag_core::sql::{ColumnType, Mode, Rows, Statement, StatementError, Value};
use tokio_postgres::{fallible_iterator::FallibleIterator as _, types::Type};

use super::{signature::Signature, values};

/// The command tags of writes.
const WRITES: [&str; 6] = ["INSERT", "UPDATE", "DELETE", "MERGE", "TRUNCATE", "REFRESH"];

/// The table and column that a result's column shows. Both are zero for an expression.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) table: u32,
    pub(super) column: i16,
}

pub(super) struct Response<'a> {
    statement: &'a Statement,
    /// Without one, all columns are text.
    signature: Option<&'a Signature>,
    pub(super) binary_columns: Vec<bool>,
    pub(super) parameter_types: Vec<u32>,
    pub(super) rows: Rows,
    pub(super) origins: Vec<Origin>,
    bytes: usize,
    /// The statement's types differ from the signature.
    pub(super) is_mispredicted: bool,
    /// Why the host rejects the result. Further rows are discarded.
    pub(super) rejection: Option<StatementError>,
}

impl<'a> Response<'a> {
    pub(super) fn new(statement: &'a Statement, signature: Option<&'a Signature>) -> Self {
        let columns = signature.iter().flat_map(|signature| &signature.columns);
        Self {
            statement,
            signature,
            binary_columns: columns.map(|column| values::has_decoder(column, statement.mode == Mode::Typed)).collect(),
            parameter_types: Vec::new(),
            rows: Rows::default(),
            origins: Vec::new(),
            bytes: 0,
            is_mispredicted: false,
            rejection: None,
        }
    }

    pub(super) fn column_types(&self) -> impl Iterator<Item = u32> {
        self.rows.column_types.iter().map(|column| column.oid)
    }

    pub(super) fn into_rows(self) -> Rows {
        if self.statement.mode.is_text() { self.rows } else { Rows { column_types: Vec::new(), ..self.rows } }
    }

    pub(super) fn accept(&mut self, message: Message) -> io::Result<()> {
        match message {
            Message::ParameterDescription(body) => self.parameter_types = body.parameters().collect()?,
            Message::RowDescription(body) => {
                let mut fields = body.fields();
                while let Some(field) = fields.next()? {
                    self.rows.columns.push(field.name().to_owned());
                    self.origins.push(Origin { table: field.table_oid(), column: field.column_id() });
                    self.rows.column_types.push(ColumnType { oid: field.type_oid(), modifier: field.type_modifier() });
                }
                self.verify_signature();
            }
            Message::NoData => self.verify_signature(),
            Message::DataRow(body) if self.rejection.is_none() && !self.is_mispredicted => {
                self.rejection = self.add_row(&cells(&body)?).err();
            }
            Message::CommandComplete(body) => {
                // Tags such as SHOW and SET have no count.
                let count = body.tag()?.rsplit(' ').next().and_then(|count| count.parse().ok());
                self.rows.affected = count.unwrap_or(self.rows.rows.len() as u64);
                self.rows.is_write = body.tag()?.split(' ').next().is_some_and(|command| WRITES.contains(&command));
            }
            _ => {}
        }
        Ok(())
    }

    fn verify_signature(&mut self) {
        self.is_mispredicted = self.signature.is_some_and(|Signature { parameters, columns }| {
            parameters.iter().map(Type::oid).ne(self.parameter_types.iter().copied())
                || columns.iter().map(Type::oid).ne(self.column_types())
        });
    }

    fn add_row(&mut self, cells: &[Option<&[u8]>]) -> Result<(), StatementError> {
        let Statement { max_rows, max_bytes, .. } = *self.statement;
        if self.rows.rows.len() == max_rows {
            return Err(StatementError::TooMuch(format!("the result has more than {max_rows} rows (limits.sql_rows)")));
        }
        let mut row = Vec::with_capacity(cells.len());
        for (index, (cell, name)) in cells.iter().zip(&self.rows.columns).enumerate() {
            let format = match self.signature {
                Some(signature) if self.binary_columns[index] => &signature.columns[index],
                _ => &Type::TEXT,
            };
            row.push(values::decode(format, *cell, self.statement.mode == Mode::Typed).map_err(|cause| {
                StatementError::Refused(format!(
                    "cannot read column {name:?} of type {format}: {cause}; cast it, for instance to text or jsonb"
                ))
            })?);
        }
        self.bytes += row.iter().map(Value::bytes).sum::<usize>();
        if self.bytes > max_bytes {
            let text = format!("the result has more than {max_bytes} bytes (limits.sql_bytes)");
            return Err(StatementError::TooMuch(text));
        }
        self.rows.rows.push(row);
        Ok(())
    }
}

pub(super) fn cells(row: &DataRowBody) -> io::Result<Vec<Option<&[u8]>>> {
    row.ranges().map(|range| Ok(range.map(|range| &row.buffer()[range]))).collect()
}
