//! SQL whose values are the same on the embedded engine and on PostgreSQL.
//!
//! ```no_run
//! use sprag_handler::{Failure, sql};
//!
//! fn total(ids: &[i64]) -> Result<Option<String>, Failure> {
//!     let row = sql::database("main").one("SELECT SUM(total) FROM orders WHERE id = ANY($1)", &[ids.into()])?;
//!     row.map_or(Ok(None), |row| row.get("sum"))
//! }
//! ```

use std::rc::Rc;

use serde_json::value::RawValue;

pub use crate::bindings::sprag::handler::sql::{Scalar, TypedRows as Rows, TypedValue as Value};
use crate::{Failure, imports::sql, sql::SqlError};

/// The store that `sprag.toml` grants with `grant = ["sql:NAME"]`. Parameters are written `$1`, `$2`.
#[derive(Debug, Clone, Copy)]
pub struct Database<'n> {
    name: &'n str,
}

/// The store with this name.
pub const fn database(name: &str) -> Database<'_> {
    Database { name }
}

impl Database<'_> {
    /// Returns the columns, the rows and the number of affected rows.
    pub fn run(&self, statement: &str, parameters: &[Value]) -> Result<Rows, SqlError> {
        sql::query_typed(self.name, statement, parameters)
    }

    /// Returns all rows.
    pub fn query(&self, statement: &str, parameters: &[Value]) -> Result<Vec<Row>, SqlError> {
        let result = self.run(statement, parameters)?;
        let columns: Rc<[String]> = result.columns.into();
        let row = |values| Row { columns: Rc::clone(&columns), values };
        Ok(result.rows.into_iter().map(row).collect())
    }

    /// Returns the first row, if there is one.
    pub fn one(&self, statement: &str, parameters: &[Value]) -> Result<Option<Row>, SqlError> {
        Ok(self.query(statement, parameters)?.into_iter().next())
    }

    /// Returns the number of affected rows.
    pub fn execute(&self, statement: &str, parameters: &[Value]) -> Result<u64, SqlError> {
        Ok(self.run(statement, parameters)?.affected)
    }
}

/// A row of a result.
#[derive(Debug, Clone)]
pub struct Row {
    columns: Rc<[String]>,
    values: Vec<Value>,
}

impl Row {
    /// Fails with kind `sql-column` if the column is missing or has another type. Use `Option` if it can be null.
    ///
    /// It also fails if several columns have this name. Read such columns with [`Row::get_at`].
    pub fn get<T: FromValue>(&self, column: &str) -> Result<T, Failure> {
        let unreadable = |problem: String| Failure::failed("sql-column", format!("column {column:?} {problem}"));
        let mut found = self.columns.iter().zip(&self.values).filter(|(name, _)| *name == column);
        let (_, value) = found.next().ok_or_else(|| unreadable(format!("is not one of {:?}", self.columns)))?;
        if found.next().is_some() {
            return Err(unreadable("is the name of several columns; give them aliases, or use Row::get_at".to_owned()));
        }
        T::from_value(value).ok_or_else(|| unreadable(format!("cannot be read as {}", std::any::type_name::<T>())))
    }

    /// Like [`Row::get`], by position from 0.
    pub fn get_at<T: FromValue>(&self, index: usize) -> Result<T, Failure> {
        let failed = |problem: String| Failure::failed("sql-column", format!("column {index} {problem}"));
        let value = self.values.get(index).ok_or_else(|| failed(format!("is beyond {:?}", self.columns)))?;
        T::from_value(value).ok_or_else(|| failed(format!("cannot be read as {}", std::any::type_name::<T>())))
    }
}

/// A type that [`Row::get`] can return.
pub trait FromValue: Sized {
    /// `None` if the value has another type.
    fn from_value(value: &Value) -> Option<Self>;
}

macro_rules! from_scalar {
    ($($target:ty: $pattern:pat => $result:expr,)*) => {$(
        impl FromValue for $target {
            fn from_value(value: &Value) -> Option<Self> {
                if let Value::Scalar($pattern) = value { $result } else { None }
            }
        }
    )*};
}

from_scalar! {
    Scalar: scalar => Some(scalar.clone()),
    bool: Scalar::Boolean(flag) => Some(*flag),
    i32: Scalar::Integer(number) => (*number).try_into().ok(),
    i64: Scalar::Integer(number) | Scalar::Timestamp(number) => Some(*number),
    f64: Scalar::Float(number) => Some(*number),
    String: Scalar::Text(text) | Scalar::Decimal(text) | Scalar::Uuid(text) | Scalar::Date(text) | Scalar::Json(text) => Some(text.clone()),
    Vec<u8>: Scalar::Bytes(bytes) => Some(bytes.clone()),
    serde_json::Value: Scalar::Json(text) => crate::json::from_slice(text.as_bytes()).ok(),
    Box<RawValue>: Scalar::Json(text) => RawValue::from_string(text.clone()).ok(),
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: &Value) -> Option<Self> {
        if matches!(value, Value::Scalar(Scalar::Null)) { Some(None) } else { T::from_value(value).map(Some) }
    }
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: &Value) -> Option<Self> {
        let Value::Array(elements) = value else { return None };
        elements.iter().map(|element| T::from_value(&Value::Scalar(element.clone()))).collect()
    }
}

macro_rules! into_scalar {
    ($($source:ty => $convert:expr,)*) => {$(
        impl From<$source> for Scalar {
            fn from(value: $source) -> Self {
                $convert(value)
            }
        }
    )*};
}

into_scalar! {
    bool => Self::Boolean,
    i32 => |number: i32| Self::Integer(number.into()),
    i64 => Self::Integer,
    f64 => Self::Float,
    &str => |text: &str| Self::Text(text.to_owned()),
    String => Self::Text,
    Vec<u8> => Self::Bytes,
    serde_json::Value => |json: serde_json::Value| Self::Json(json.to_string()),
    Box<RawValue> => |json: Box<RawValue>| Self::Json(json.get().to_owned()),
}

impl<T: Into<Scalar>> From<Option<T>> for Scalar {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Scalar>> From<T> for Value {
    fn from(value: T) -> Self {
        Self::Scalar(value.into())
    }
}

impl<T: Into<Scalar> + Clone> From<&[T]> for Value {
    fn from(elements: &[T]) -> Self {
        Self::Array(elements.iter().cloned().map(Into::into).collect())
    }
}
