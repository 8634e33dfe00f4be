//! Converts between the store's rows and parameters and those of `tokio-postgres`.

use tokio_postgres::types::Type;

use super::connections::{Connection, Value, borrowed};
use crate::common::{
    fault::Fault,
    row::{Cell, Parameter, Row},
    text::Text,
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

pub(crate) fn convert(rows: Vec<tokio_postgres::Row>) -> Result<Vec<Row>, Fault> {
    let cell = |row: &tokio_postgres::Row, n: usize| {
        Ok(match *row.columns()[n].type_() {
            Type::INT8 => row.try_get::<_, Option<i64>>(n)?.map(Cell::Number),
            Type::BOOL => row.try_get::<_, Option<bool>>(n)?.map(|flag| Cell::Number(flag.into())),
            Type::TEXT => row.try_get::<_, Option<Text<String>>>(n)?.map(|text| Cell::Text(text.0)),
            Type::BYTEA => row.try_get::<_, Option<Vec<u8>>>(n)?.map(Cell::Bytes),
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
