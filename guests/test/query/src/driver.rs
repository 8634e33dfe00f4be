//! The calls of a database driver, whose errors the handler catches.

use sprag_handler::bindings::sprag::handler::sql::{self, Address, SqlError};

/// `address` is `HOST:PORT/DATABASE`, or empty. Returns the server's time zone and date style.
pub(crate) fn connect(address: &str, is_only: bool) -> Vec<String> {
    let mut parts = address.split([':', '/']).filter(|part| !part.is_empty());
    let address = Address {
        host: parts.next().map(str::to_owned),
        port: parts.next().map(|port| port.parse().expect("a port")),
        database: parts.next().map(str::to_owned),
    };
    let Ok(settings) = sql::connect(&address, is_only) else { return vec!["refused".to_owned()] };
    settings.into_iter().filter(|(name, _)| name == "DateStyle" || name == "TimeZone").map(|(_, value)| value).collect()
}

/// Returns `ok`, the error's code, or `refused`.
pub(crate) fn query(statement: &str, in_transaction: bool) -> String {
    match sql::query_driver(statement, &[], in_transaction).map_err(|error| error.error) {
        Ok(_) => "ok".to_owned(),
        Err(SqlError::Failed(failure)) => failure.code,
        Err(_) => "refused".to_owned(),
    }
}
