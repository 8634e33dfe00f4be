//! The results that a run received from its store, its database and the network.

use serde::{Deserialize, Serialize};
use sprag_core::sql::{ColumnType, Rows, StatementError};

use super::{
    effects::{HttpRequest, SqlStatement},
    http_refusal::HttpRefusal,
    value::{Data, Scalar, Visitor, visit_text},
};

/// One page of a prefix scan.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Scan {
    pub prefix: String,
    pub after: Option<String>,
    pub entries: Vec<(String, Data)>,
    /// No key with the prefix follows the entries.
    pub is_last: bool,
}

impl Scan {
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        visit_text(&mut self.prefix, visit);
        self.after.iter_mut().for_each(|key| visit_text(key, visit));
        for (key, value) in &mut self.entries {
            visit_text(key, visit);
            visit(value);
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlCall {
    pub statement: SqlStatement,
    result: SqlResult,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SqlResult {
    Rows {
        columns: Vec<String>,
        /// The OID and the modifier of each column, in text mode.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        column_types: Vec<(u32, i32)>,
        rows: Vec<Vec<Scalar>>,
        affected: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_write: bool,
    },
    Refused(String),
    Failed {
        code: String,
        constraint: Option<String>,
        text: String,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        fields: Vec<(String, String)>,
    },
    TooLarge(String),
    TimedOut(String),
    Aborted(String),
    Conflict,
    Unavailable(String),
}

pub struct RecordedRows<'a> {
    pub columns: &'a [String],
    pub rows: &'a [Vec<Scalar>],
    pub affected: u64,
}

impl SqlCall {
    pub(super) fn new(statement: SqlStatement, result: Result<Rows, StatementError>) -> Self {
        let result = match result {
            Ok(Rows { columns, column_types, rows, affected, is_write, .. }) => {
                let rows = rows.iter().map(|row| statement.scalars(row)).collect();
                let column_types = column_types.iter().map(|ty| (ty.oid, ty.modifier)).collect();
                SqlResult::Rows { columns, column_types, rows, affected, is_write }
            }
            Err(StatementError::Refused(text)) => SqlResult::Refused(text),
            Err(StatementError::Failed { code, constraint, text, fields }) => {
                SqlResult::Failed { code, constraint, text, fields }
            }
            Err(StatementError::TooMuch(text)) => SqlResult::TooLarge(text),
            Err(StatementError::Over(text)) => SqlResult::TimedOut(text),
            Err(StatementError::Aborted(text)) => SqlResult::Aborted(text),
            Err(StatementError::Conflict) => SqlResult::Conflict,
            Err(StatementError::Unavailable(text)) => SqlResult::Unavailable(text),
        };
        Self { statement, result }
    }

    /// The values in the result's columns that have a wanted name, or are a label for a column with one.
    pub(super) fn cells(&self, is_wanted: fn(&str) -> bool) -> Vec<&Scalar> {
        let SqlResult::Rows { columns, rows, .. } = &self.result else { return Vec::new() };
        let mut cells = Vec::new();
        for (index, name) in columns.iter().enumerate() {
            if is_wanted(name) || self.statement.labelled_column(name).is_some_and(is_wanted) {
                let column = rows.iter().filter_map(|row| row.get(index));
                cells.extend(column.flat_map(|cell| cell.elements.iter().chain([cell])));
            }
        }
        cells
    }

    /// The detail of a constraint violation.
    fn violation(&self) -> Option<&str> {
        let SqlResult::Failed { code, fields, .. } = &self.result else { return None };
        fields.iter().find(|(name, _)| name == "detail" && code.starts_with("23")).map(|(_, detail)| detail.as_str())
    }

    /// The column names and the values in a detail such as `Key (a, b)=(1, 2) already exists.`
    pub fn violating_key(&self) -> Option<(Vec<&str>, &str)> {
        let (names, rest) = self.violation()?.split_once('(')?.1.split_once(")=(")?;
        let names = names.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|name| !name.is_empty());
        Some((names.collect(), rest.rsplit_once(')')?.0))
    }

    /// The parenthesised values in a detail such as `Failing row contains (1, null).`
    pub(super) fn violating_row(&self) -> Option<&str> {
        let SqlResult::Failed { code, .. } = &self.result else { return None };
        let detail = self.violation().filter(|_| code == "23502" || code == "23514")?;
        detail.get(detail.find('(')?..=detail.rfind(')')?)
    }

    /// The result, or the error's text.
    pub fn outcome(&self) -> Result<RecordedRows<'_>, String> {
        match &self.result {
            SqlResult::Rows { columns, rows, affected, .. } => Ok(RecordedRows { columns, rows, affected: *affected }),
            SqlResult::Failed { code, text, .. } => Err(format!("{code}: {text}")),
            SqlResult::Conflict => Err(StatementError::Conflict.to_string()),
            SqlResult::Refused(text)
            | SqlResult::TooLarge(text)
            | SqlResult::TimedOut(text)
            | SqlResult::Aborted(text)
            | SqlResult::Unavailable(text) => Err(text.clone()),
        }
    }

    pub(super) fn succeeded(&self) -> bool {
        matches!(self.result, SqlResult::Rows { .. })
    }

    /// `None` if redaction has made a value unreadable.
    pub fn into_result(self) -> Option<Result<Rows, StatementError>> {
        Some(match self.result {
            SqlResult::Rows { columns, column_types, rows, affected, is_write } => {
                let rows = rows.iter().map(|row| row.iter().map(Scalar::to_sql).collect()).collect::<Option<_>>()?;
                let column_types =
                    column_types.into_iter().map(|(oid, modifier)| ColumnType { oid, modifier }).collect();
                Ok(Rows { columns, column_types, rows, affected, is_write, ..Rows::default() })
            }
            SqlResult::Refused(text) => Err(StatementError::Refused(text)),
            SqlResult::Failed { code, constraint, text, fields } => {
                Err(StatementError::Failed { code, constraint, text, fields })
            }
            SqlResult::TooLarge(text) => Err(StatementError::TooMuch(text)),
            SqlResult::TimedOut(text) => Err(StatementError::Over(text)),
            SqlResult::Aborted(text) => Err(StatementError::Aborted(text)),
            SqlResult::Conflict => Err(StatementError::Conflict),
            SqlResult::Unavailable(text) => Err(StatementError::Unavailable(text)),
        })
    }

    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        self.statement.visit(visit);
        match &mut self.result {
            SqlResult::Rows { columns, rows, .. } => {
                columns.iter_mut().for_each(|name| visit_text(name, visit));
                rows.iter_mut().flatten().for_each(|cell| cell.visit(visit));
            }
            SqlResult::Failed { text, fields, .. } => {
                visit_text(text, visit);
                fields.iter_mut().for_each(|(_, value)| visit_text(value, visit));
            }
            SqlResult::Refused(text)
            | SqlResult::TooLarge(text)
            | SqlResult::TimedOut(text)
            | SqlResult::Aborted(text)
            | SqlResult::Unavailable(text) => visit_text(text, visit),
            SqlResult::Conflict => {}
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HttpCall {
    pub request: HttpRequest,
    /// `None` if the run ended first.
    pub response: Option<Result<HttpResponse, HttpError>>,
    /// False if the response body was left out: it was too large, not decodable, or not read to its end.
    pub is_complete: bool,
    /// Why the host refused the request or its response. Old recordings lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<HttpRefusal>,
}

impl HttpCall {
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) {
        self.request.visit(visit);
        self.visit_response(visit);
    }

    pub(super) fn visit_response(&mut self, visit: &mut Visitor<'_>) {
        if let Some(Ok(response)) = &mut self.response {
            response.headers.iter_mut().for_each(|(_, value)| visit_text(value, visit));
            visit(&mut response.body);
        }
        self.refusal.iter_mut().for_each(|refusal| refusal.visit(visit));
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Data,
}

/// Why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HttpError {
    Denied,
    Dns(Option<String>),
    AddressProhibited,
    Unavailable,
    Refused,
    ConnectTimeout,
    Certificate,
    Tls,
    Timeout,
    Protocol,
    Terminated,
}
