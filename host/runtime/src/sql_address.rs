//! The addresses under which a driver may connect, because they mean the handler's store.

use std::{collections::BTreeMap, fmt};

use crate::{bindings::sprag::handler::sql::Address, stand_in::STAND_IN_PREFIX};

/// One server and database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlAddress {
    /// A name, an IP address or the directory of a Unix socket.
    pub host: String,
    pub port: u16,
    /// `None` matches only a connection that names no database.
    pub database: Option<String>,
}

impl SqlAddress {
    pub const DEFAULT_PORT: u16 = 5432;

    /// A missing part matches, except that a host without a port means the default port.
    pub(crate) fn matches(&self, given: &Address) -> bool {
        let port = given.port.or(given.host.as_ref().map(|_| Self::DEFAULT_PORT));
        given.host.as_deref().is_none_or(|host| unbracket(host).eq_ignore_ascii_case(unbracket(&self.host)))
            && port.is_none_or(|port| port == self.port)
            && (given.database.is_none() || given.database == self.database)
    }

    /// Completes an address with PostgreSQL's defaults.
    pub(crate) fn complete(given: &Address) -> Self {
        Self {
            host: given.host.clone().unwrap_or_else(|| "localhost".to_owned()),
            port: given.port.unwrap_or(Self::DEFAULT_PORT),
            database: given.database.clone(),
        }
    }
}

/// As an entry of `sql_aliases`.
impl fmt::Display for SqlAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match unbracket(&self.host) {
            host if host.contains(':') => write!(f, "[{host}]:{}", self.port)?,
            host => write!(f, "{host}:{}", self.port)?,
        }
        self.database.iter().try_for_each(|database| write!(f, "/{database}"))
    }
}

fn unbracket(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// The addresses under which a handler's drivers reach its store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SqlAddresses {
    /// By the store's name, because a handler can serve endpoints with different stores.
    pub stores: BTreeMap<String, Vec<SqlAddress>>,
    pub aliases: Vec<SqlAddress>,
    /// The references to secrets that a test runs without. Each stands for one further address of a run.
    pub unresolved: Vec<String>,
    /// The handler reads [stand-ins](crate::recording::stand_in) for its secrets.
    pub has_stand_ins: bool,
}

impl SqlAddresses {
    /// Whether the address was made from a stand-in, and may therefore mean the store.
    pub(crate) fn is_stand_in(&self, given: &Address) -> bool {
        self.has_stand_ins && given.host.iter().chain(&given.database).any(|part| part.contains(STAND_IN_PREFIX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_given_parts_must_match() {
        let store = SqlAddress { host: "DB.example".into(), port: 5432, database: Some("shop".into()) };
        for (host, port, database, expected) in [
            (Some("db.EXAMPLE"), Some(5432), Some("shop"), true),
            (None, None, Some("shop"), true),
            (Some("db.example"), None, None, true),
            (Some("replica.example"), Some(5432), Some("shop"), false),
            (Some("db.example"), Some(5433), Some("shop"), false),
            (Some("db.example"), Some(5432), Some("Shop"), false),
        ] {
            let given = Address { host: host.map(Into::into), port, database: database.map(Into::into) };
            assert_eq!(store.matches(&given), expected, "{host:?} {port:?} {database:?}");
        }
        let pooler = SqlAddress { port: 6432, ..store };
        assert!(!pooler.matches(&Address { host: Some("db.example".into()), port: None, database: None }));
    }
}
