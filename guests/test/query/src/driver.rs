//! The calls of a database driver, whose errors the handler catches.

use sprag_handler::bindings::sprag::handler::sql::{self, Address, SqlError, TextError};

/// `address` is `HOST:PORT/DATABASE`, or empty. Returns the server's time zone and date style.
pub(crate) fn connect(address: &str, is_only: bool) -> Vec<String> {
    let mut parts = address.split([':', '/']).filter(|part| !part.is_empty());
    let address = Address {
        host: parts.next().map(str::to_owned),
        port: parts.next().map(|port| port.parse().expect("a port")),
        database: parts.next().map(str::to_owned),
    };
    let Ok(sql::Server { settings, .. }) = sql::connect(&address, is_only) else { return vec!["refused".to_owned()] };
    settings.into_iter().filter(|(name, _)| name == "DateStyle" || name == "TimeZone").map(|(_, value)| value).collect()
}

pub(crate) fn query(statement: &str, in_transaction: bool) -> String {
    describe(sql::query_driver(statement, &[], in_transaction))
}

/// The values of all rows.
pub(crate) fn values(statement: &str) -> Vec<String> {
    let result = sql::query_driver(statement, &[], false).expect("the statement succeeds");
    result.rows.into_iter().flatten().map(Option::unwrap_or_default).collect()
}

/// Returns `ok`, the error's code, or `refused`.
fn describe<T>(result: Result<T, TextError>) -> String {
    match result.map_err(|error| error.error) {
        Ok(_) => "ok".to_owned(),
        Err(SqlError::Failed(failure)) => failure.code,
        Err(_) => "refused".to_owned(),
    }
}

/// `arguments` is `KEPT DEPTH STATEMENT`.
pub(crate) fn query_in_transaction(arguments: &str) -> String {
    let [kept, depth, statement] = Vec::from_iter(arguments.splitn(3, ' '))[..] else { panic!("three arguments") };
    describe(sql::query_in_transaction(statement, &[], kept.parse().expect("a count"), depth.parse().expect("a count")))
}

pub(crate) fn roll_back_to(level: &str) -> String {
    describe(sql::roll_back_to(level.parse().expect("a level")))
}

/// Whether there are deferrable constraints, the functions that change settings, and the settings' names.
pub(crate) fn describe_catalog() -> String {
    let server = sql::connect(&Address { host: None, port: None, database: None }, true).expect("the store's address");
    let Some(catalog) = server.catalog else { return "none".to_owned() };
    format!("{} {} {}", catalog.has_deferrable_constraints, catalog.setters.join(","), catalog.setting_names.join(","))
}
