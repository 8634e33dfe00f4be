//! The addresses of a handler's store: those in the store's `url`, and the handler's `sql_aliases`.

use std::collections::{BTreeMap, BTreeSet};

use sprag_runtime::{HandlerConfig, SqlAddress, SqlAddresses};

use crate::{
    document::{BAD_VALUE, Node, SECRET},
    secrets::{is_reference, read_reference},
    settings::store::{Database, StoreKind},
};

/// It quotes no value, because a connection string can hold a password.
const MALFORMED: &str = "expected HOST:PORT/DATABASE or a PostgreSQL connection string";

/// `node` is the list of `aliases`.
pub(super) fn resolve(
    node: &Node<'_>,
    aliases: &[String],
    handler: &HandlerConfig,
    stores: &BTreeMap<String, Database>,
) -> SqlAddresses {
    let mut addresses = SqlAddresses::default();
    let mut unresolved = BTreeSet::new();
    // An offline configuration keeps its references. Their targets apply if they are available, and if the handler
    // does not get a placeholder for the same reference.
    let mut resolve_offline = |reference: &str| {
        let mut values = handler.env.values().chain(handler.config.iter().flat_map(BTreeMap::values));
        let target = read_reference(reference, node.document.base).and_then(Result::ok);
        let known = target.and_then(|text| parse(&text)).filter(|_| values.all(|value| value != reference));
        if known.is_none() {
            unresolved.insert(reference.to_owned());
        }
        known
    };
    let is_offline = |text: &str| node.document.is_offline && (is_reference(text) || text.is_empty());
    let granted = handler.grant.iter().filter_map(|grant| stores.get_key_value(grant.strip_prefix("sql:")?));
    for (name, store) in granted.filter(|(_, store)| store.kind == StoreKind::Postgres) {
        // Opening the store reports a malformed URL.
        let known = if is_offline(&store.url) { resolve_offline(&store.url) } else { parse(&store.url) };
        addresses.stores.insert(name.clone(), known.unwrap_or_default());
    }
    for (item, alias) in node.items().iter().zip(aliases) {
        let known = if !alias.is_empty() && is_offline(alias) {
            resolve_offline(alias)
        } else {
            let text = item.check(SECRET, node.document.dereference(alias));
            text.and_then(|text| item.check(BAD_VALUE, parse(&text).ok_or(MALFORMED)))
        };
        addresses.aliases.extend(known.unwrap_or_default());
    }
    addresses.unresolved.extend(unresolved);
    addresses
}

/// Sets a scenario's variables. One that replaces the reference to the store's URL gives the store that address.
pub fn override_variables(handler: &mut HandlerConfig, given: BTreeMap<String, String>) {
    let addresses = &mut handler.sql_addresses;
    let references = addresses.unresolved.clone();
    for (name, value) in given {
        if let Some(reference) = handler.env.get(&name).filter(|old| references.contains(old))
            && let Some(known) = parse(&value)
        {
            addresses.unresolved.retain(|other| other != reference);
            addresses.aliases.extend(known);
        }
        handler.env.insert(name, value);
    }
}

fn parse(text: &str) -> Option<Vec<SqlAddress>> {
    let text = text.trim();
    if let Some(addresses) = sprag_postgres::addresses(text) {
        let convert = |(host, port, database)| SqlAddress { host, port, database: Some(database) };
        return Some(addresses.into_iter().map(convert).collect());
    }
    // An ORM's URL can have its own scheme and parameters, and needs no user.
    let text = match text.split_once("://") {
        Some((_, rest)) => rest.split('?').next()?.rsplit('@').next()?,
        None => text,
    };
    if text.contains(['@', '=', ' ']) {
        return None;
    }
    // The path of a Unix socket has slashes too, and ends at its port.
    let path_length = if text.starts_with('/') { text.find(':')? } else { 0 };
    let (servers, database) = match text[path_length..].find('/') {
        Some(index) => (&text[..path_length + index], &text[path_length + index + 1..]),
        None => (text, ""),
    };
    servers.split(',').map(|server| parse_server(server, database)).collect()
}

fn parse_server(server: &str, database: &str) -> Option<SqlAddress> {
    let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (server, SqlAddress::DEFAULT_PORT),
    };
    let database = (!database.is_empty()).then(|| database.to_owned());
    (!host.is_empty()).then(|| SqlAddress { host: host.to_owned(), port, database })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Config, document::Document};

    fn show(addresses: &[SqlAddress]) -> String {
        addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    fn project(url: &str, handler: &str) -> String {
        format!(
            "queue = [{{ name = 'q' }}]\nstore.main = {{ kind = 'postgres', url = '{url}', sql_role = 'handlers' }}\n\
             endpoint = [{{ name = 'e', source.queue = 'q', store = 'main', inbox.mode = 'transaction' }}]\n\
             [handler.h]\ngrant = ['sql:main']\n{handler}"
        )
    }

    #[test]
    fn aliases_are_addresses_or_connection_strings() {
        for (text, expected) in [
            ("db/shop", "db:5432/shop"),
            ("db:6432", "db:6432"),
            ("[::1]:5433/shop", "[::1]:5433/shop"),
            ("/run/postgresql:5432/shop", "/run/postgresql:5432/shop"),
            ("postgres://me:hush@one:1,two/shop?sslmode=require", "one:1/shop two:5432/shop"),
            ("postgresql://me:hush@db/shop?schema=public", "db:5432/shop"),
            ("postgresql+psycopg://db/shop", "db:5432/shop"),
            ("host=db user=me dbname=shop", "db:5432/shop"),
        ] {
            assert_eq!(parse(text).as_deref().map(show).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn a_handler_has_the_addresses_of_its_store_and_its_aliases() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("url"), "postgres://me:hush@db/shop").unwrap();
        let load = |aliases| Config::parse(&project("file:url", aliases), directory.path());
        let addresses = &load("sql_aliases = ['pooler:6432/shop']").unwrap().handlers["h"].sql_addresses;
        assert_eq!(show(&addresses.stores["main"]), "db:5432/shop");
        assert_eq!(show(&addresses.aliases), "pooler:6432/shop");
        let error = load("sql_aliases = ['me:hush@db/shop']").unwrap_err();
        assert!(error.findings[0].text.contains(MALFORMED) && !error.findings[0].text.contains("hush"));
    }

    #[test]
    fn a_scenario_can_give_the_address_of_an_unresolved_store() {
        let text = project("env:UNSET_URL", "env = { URL = 'env:UNSET_URL' }");
        let config = Document { is_offline: true, ..Document::new(&text, Path::new("."), &[]) }.parse().unwrap();
        let mut handler = config.handler(&"h".into());
        assert_eq!(handler.sql_addresses.unresolved, ["env:UNSET_URL"]);
        override_variables(&mut handler, [("URL".to_owned(), "postgres://test/shop".to_owned())].into());
        assert_eq!(show(&handler.sql_addresses.aliases), "test:5432/shop");
        assert!(handler.sql_addresses.unresolved.is_empty());
    }
}
