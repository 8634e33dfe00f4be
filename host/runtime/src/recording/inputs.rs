//! The results that a run received from its store, its database and the network.

use serde::{Deserialize, Serialize};
use sprag_core::sql::{Rows, StatementError};

use super::{
    effects::{HttpRequest, SqlStatement},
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
    Rows { columns: Vec<String>, rows: Vec<Vec<Scalar>>, affected: u64 },
    Refused(String),
    Failed { code: String, constraint: Option<String>, text: String },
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
            Ok(Rows { columns, rows, affected }) => {
                let rows = rows.iter().map(|row| row.iter().map(Scalar::from).collect()).collect();
                SqlResult::Rows { columns, rows, affected }
            }
            Err(StatementError::Refused(text)) => SqlResult::Refused(text),
            Err(StatementError::Failed { code, constraint, text }) => SqlResult::Failed { code, constraint, text },
            Err(StatementError::TooMuch(text)) => SqlResult::TooLarge(text),
            Err(StatementError::Over(text)) => SqlResult::TimedOut(text),
            Err(StatementError::Aborted(text)) => SqlResult::Aborted(text),
            Err(StatementError::Conflict) => SqlResult::Conflict,
            Err(StatementError::Unavailable(text)) => SqlResult::Unavailable(text),
        };
        Self { statement, result }
    }

    /// Each value of the result, with the name of its column.
    pub(super) fn cells(&self) -> Vec<(&String, &Scalar)> {
        let SqlResult::Rows { columns, rows, .. } = &self.result else { return Vec::new() };
        let cells = rows.iter().flat_map(|row| columns.iter().zip(row));
        cells.flat_map(|(name, cell)| cell.elements.iter().chain([cell]).map(move |value| (name, value))).collect()
    }

    /// The result, or the error's text.
    pub fn outcome(&self) -> Result<RecordedRows<'_>, String> {
        match &self.result {
            SqlResult::Rows { columns, rows, affected } => Ok(RecordedRows { columns, rows, affected: *affected }),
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
            SqlResult::Rows { columns, rows, affected } => {
                let rows = rows.iter().map(|row| row.iter().map(Scalar::to_sql).collect()).collect::<Option<_>>()?;
                Ok(Rows { columns, rows, affected })
            }
            SqlResult::Refused(text) => Err(StatementError::Refused(text)),
            SqlResult::Failed { code, constraint, text } => Err(StatementError::Failed { code, constraint, text }),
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
            SqlResult::Refused(text)
            | SqlResult::Failed { text, .. }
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
