//! Converts between the store's rows and parameters and those of `tokio-postgres`.

use std::fmt;

use bytes::BytesMut;
use sprag_sql::common::{
    fault::Fault,
    row::{Cell, Parameter, Row},
    text,
};
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, accepts, to_sql_checked};

use super::{
    connections::{Connection, Value, borrowed},
    fault::driver_fault,
};

/// The database's clock, in milliseconds. `once` reads it once per statement instead of once per row.
macro_rules! now {
    () => {
        "(extract(epoch FROM clock_timestamp()) * 1000)::bigint"
    };
    (once) => {
        concat!("(SELECT ", now!(), ")")
    };
}
pub(crate) use now;

pub(crate) const NOW: &str = concat!("SELECT ", now!());

/// A value of a `text` column, escaped as [`text`] describes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Text<S>(pub(crate) S);

type BoxError = Box<dyn std::error::Error + Sync + Send>;

impl<S: AsRef<str> + fmt::Debug> ToSql for Text<S> {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        text::written(self.0.as_ref()).as_ref().to_sql(ty, out)
    }

    accepts!(TEXT);
    to_sql_checked!();
}

impl<'a> FromSql<'a> for Text<String> {
    fn from_sql(ty: &Type, raw: &'a [u8]) -> Result<Self, BoxError> {
        Ok(Self(text::read(<&str>::from_sql(ty, raw)?)))
    }

    accepts!(TEXT);
}

/// A field of one of the store's rows, as a parameter.
pub(crate) trait Bind {
    fn bind(&self) -> impl ToSql + Sync + Send;
}

impl<S: AsRef<str>> Bind for text::Text<S> {
    fn bind(&self) -> impl ToSql + Sync + Send {
        Text(self.0.as_ref())
    }
}

impl<T: Bind> Bind for Option<T> {
    fn bind(&self) -> impl ToSql + Sync + Send {
        self.as_ref().map(T::bind)
    }
}

macro_rules! bind_unchanged {
    ($($type:ty),*) => {$(
        impl Bind for $type {
            fn bind(&self) -> impl ToSql + Sync + Send {
                self
            }
        }
    )*};
}
bind_unchanged!(i64, Vec<u8>, &str);

pub(crate) trait ReadColumn {
    fn read<'a, T: FromSql<'a>>(&'a self, column: usize) -> Result<T, Fault>;
}

impl ReadColumn for tokio_postgres::Row {
    fn read<'a, T: FromSql<'a>>(&'a self, column: usize) -> Result<T, Fault> {
        self.try_get(column).map_err(driver_fault)
    }
}

pub(crate) fn convert(rows: Vec<tokio_postgres::Row>) -> Result<Vec<Row>, Fault> {
    let cell = |row: &tokio_postgres::Row, n: usize| {
        Ok(match *row.columns()[n].type_() {
            Type::INT8 => row.read::<Option<i64>>(n)?.map(Cell::Number),
            Type::BOOL => row.read::<Option<bool>>(n)?.map(|flag| Cell::Number(flag.into())),
            Type::TEXT => row.read::<Option<Text<String>>>(n)?.map(|text| Cell::Text(text.0)),
            Type::BYTEA => row.read::<Option<Vec<u8>>>(n)?.map(Cell::Bytes),
            _ => Some(Cell::Other),
        })
    };
    rows.iter().map(|row| (0..row.len()).map(|n| cell(row, n)).collect()).collect()
}

fn bind(parameter: Parameter) -> Value<'static> {
    match parameter {
        Parameter::Number(number) => Box::new(number),
        Parameter::Text(text) => Box::new(text.map(Text)),
        Parameter::Bytes(bytes) => Box::new(bytes),
        Parameter::Numbers(numbers) => Box::new(numbers),
        Parameter::Keys(keys) => Box::new(keys),
    }
}

pub(crate) async fn rows(connection: Connection<'_>, sql: &str, values: Vec<Parameter>) -> Result<Vec<Row>, Fault> {
    let values: Vec<_> = values.into_iter().map(bind).collect();
    convert(connection.rows(sql, &borrowed(&values)).await?)
}

pub(crate) async fn execute(connection: Connection<'_>, sql: &str, values: Vec<Parameter>) -> Result<u64, Fault> {
    let values: Vec<_> = values.into_iter().map(bind).collect();
    connection.execute(sql, &borrowed(&values)).await
}

/// Quotes an identifier.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
