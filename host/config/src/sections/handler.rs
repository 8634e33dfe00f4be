//! The `[handler.NAME]` section.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use sprag_runtime::{Folder, HandlerConfig, HttpGrant, Limits, SqlAddresses};

use super::{
    handler_env::{Variables, read_variables},
    handler_service, sql_addresses,
};
use crate::{
    config::Config,
    document::{BAD_VALUE, Node, SECRET, UNKNOWN_NAME, suggest},
    json::to_json,
    schema::{duration, mirror_enum, size},
    secrets,
    validate::check_name,
};

mirror_enum!(Isolation => sprag_runtime::Isolation: Message, Session, Pooled);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct HandlerSection {
    /// The handler runs in your application, whose workers connect to the host (docs/handlers/services.md). A service
    /// has its endpoints to itself, and no other key than `limits`.
    #[schemars(extend("default" = false))]
    service: bool,
    /// Values the handler can read; implies the `config` grant. `env:NAME` and `file:PATH` are resolved, and kept
    /// out of logs.
    #[schemars(example = json!({ "currency": "EUR" }))]
    config: Option<BTreeMap<String, Value>>,
    /// Environment variables (docs/handlers/environment.md). `env:NAME` and `file:PATH` are resolved, and kept out of
    /// logs.
    #[schemars(example = json!({ "LOG_LEVEL": "info" }))]
    #[expect(dead_code, reason = "the values are read from the TOML tree, which has their text")]
    env: Option<BTreeMap<String, Value>>,
    /// A `.env` file with further variables, relative to this file. Its values are kept out of logs.
    #[schemars(example = &".env")]
    env_file: Option<PathBuf>,
    /// Capabilities in addition to context, outgoing, log, clocks and random: state, config, sql:NAME (the endpoint's
    /// store), http:HOST (docs/handlers/outgoing-http.md).
    #[schemars(example = ["state"])]
    grant: Vec<String>,
    /// PEM files with additional CA certificates for the handler's HTTPS requests.
    #[schemars(example = ["ca.pem"])]
    ca_files: Vec<PathBuf>,
    /// Refusals that the handler may catch without failing its run, by the name in their error. A `*` at the end
    /// matches any rest (docs/handlers/refusals.md).
    #[schemars(example = ["socket:statsd:8125"])]
    ignore_refusals: Vec<String>,
    /// Allow a POST, PUT, PATCH or DELETE after a SQL write. A repeated run can then send other generated ids.
    #[schemars(extend("default" = false))]
    allow_requests_after_writes: bool,
    /// Further addresses under which the handler's drivers mean its store: HOST:PORT/DATABASE or a connection string.
    /// `env:NAME` and `file:PATH` are resolved (docs/handlers/sql.md).
    #[schemars(example = ["localhost:5432/shop"])]
    sql_aliases: Vec<String>,
    /// Resource limits per run.
    #[serde(with = "LimitKeys")]
    #[schemars(example = json!({ "time": "5s", "memory": "64MiB" }))]
    limits: Limits,
    /// `message` creates an instance per message. `session` and `pooled` reuse healthy instances.
    #[schemars(extend("default" = "message"))]
    isolation: Isolation,
    /// Directories the handler may access.
    #[schemars(example = json!([{ "host": "rates", "guest": "/rates" }]))]
    folders: Vec<FolderSection>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(remote = "Limits")]
struct LimitKeys {
    /// Wall time, host calls included. A workflow step's waits do not count. A service has 5m by default.
    #[schemars(transform = duration("1ms", "1h"), extend("default" = "5s"))]
    time: Duration,
    /// Memory that a run may add to the handler's snapshot.
    #[schemars(transform = size("64KiB", "4GiB"), extend("default" = "64MiB"))]
    memory: usize,
    /// Stack size.
    #[schemars(transform = size("64KiB", "8MiB"), extend("default" = "1MiB"))]
    stack: usize,
    /// Total WebAssembly table elements.
    #[schemars(range(min = 1, max = 1_000_000), extend("default" = 100000))]
    tables: usize,
    /// Messages published by one run.
    #[schemars(range(min = 0, max = 100_000), extend("default" = 1000))]
    outgoing: u32,
    /// Total size of the messages that one run publishes, and of its state writes.
    #[schemars(transform = size("0B", "1GiB"), extend("default" = "16MiB"))]
    outgoing_bytes: usize,
    /// Log output; the excess is truncated.
    #[schemars(transform = size("0B", "16MiB"), extend("default" = "64KiB"))]
    log: usize,
    /// Body size of one published message.
    #[schemars(transform = size("1KiB", "100MiB"), extend("default" = "1MiB"))]
    body: usize,
    /// Time per SQL statement. On the embedded store, also how long a run may block others after its first write.
    #[schemars(transform = duration("1ms", "10m"), extend("default" = "1s"))]
    sql_time: Duration,
    /// Rows of one SQL result.
    #[schemars(range(min = 1, max = 1_000_000), extend("default" = 10000))]
    sql_rows: u32,
    /// Bytes of one SQL result.
    #[schemars(transform = size("1KiB", "1GiB"), extend("default" = "4MiB"))]
    sql_bytes: usize,
    /// Number of HTTP requests.
    #[schemars(range(min = 0, max = 10_000), extend("default" = 32))]
    http_requests: u32,
    /// Size of one HTTP response.
    #[schemars(transform = size("1KiB", "1GiB"), extend("default" = "4MiB"))]
    http_bytes: usize,
    /// Inputs and effects recorded per run for `sprag replay`. "0B" turns recording off.
    #[schemars(transform = size("0B", "1MiB"), extend("default" = "256KiB"))]
    recording: usize,
}

#[derive(Deserialize, JsonSchema)]
struct FolderSection {
    /// Path on the host, relative to this file.
    #[schemars(example = &"rates")]
    host: PathBuf,
    /// Path inside the handler.
    #[schemars(example = &"/rates")]
    guest: String,
    /// Allow writing.
    #[schemars(extend("default" = false))]
    write: bool,
}

impl HandlerSection {
    pub(crate) fn resolve(self, node: &Node<'_>, name: &str, config: &Config) -> HandlerConfig {
        if self.service {
            return handler_service::resolve(node, name, self.limits);
        }
        let Self { mut grant, limits, ignore_refusals, allow_requests_after_writes, .. } = self;
        for (item, grant) in node.get("grant").items().iter().zip(&grant) {
            check_grant(item, grant, name, config);
        }
        let stores = &config.stores;
        let mut folders = Vec::new();
        for (item, FolderSection { host, guest, write }) in node.get("folders").items().iter().zip(self.folders) {
            if !guest.starts_with('/') && guest != "." {
                item.reject("guest", "`guest` of a folder must start with `/`");
            }
            folders.push(Folder { path: node.document.base.join(host), guest, write });
        }
        let secret_keys = secret_names(&node.get("config"));
        let Variables { values: env, secrets: secret_variables } = read_variables(node, self.env_file.as_deref());
        let read = |name: String| read_value(&node.get("config").entry(&name)).map(|value| (name, value));
        // The presence of the table grants the import; `grant = ["config"]` alone grants an empty table.
        let table = self.config.or_else(|| grant.iter().any(|grant| grant == "config").then(BTreeMap::new));
        let config = table.map(|table| table.into_keys().filter_map(read).collect());
        grant.retain(|grant| grant != "config");
        let authorities = node.document.paths(&self.ca_files);
        let isolation = self.isolation.into();
        let mut handler = HandlerConfig {
            name: None,
            grant,
            authorities,
            config,
            secret_keys,
            env,
            secret_variables,
            ignore_refusals,
            allow_requests_after_writes,
            sql_addresses: SqlAddresses::default(),
            limits,
            isolation,
            folders,
            service: false,
        };
        handler.sql_addresses = sql_addresses::resolve(&node.get("sql_aliases"), &self.sql_aliases, &handler, stores);
        handler
    }
}

fn secret_names(table: &Node<'_>) -> BTreeSet<String> {
    let is_secret = |entry: Node<'_>| entry.is_override() || entry.text().is_some_and(secrets::is_reference);
    table.names().into_iter().filter(|name| is_secret(table.entry(name))).map(str::to_owned).collect()
}

/// Values come from the TOML tree, which keeps the digits of decimal numbers.
fn read_value(entry: &Node<'_>) -> Option<String> {
    let Some(text) = entry.text() else { return entry.value.map(to_json) };
    entry.check(SECRET, entry.document.dereference(text))
}

fn check_grant(node: &Node<'_>, grant: &str, handler: &str, config: &Config) {
    const GRANTS: [&str; 4] = ["state", "config", "sql:NAME", "http:HOST"];
    match grant.split_once(':') {
        None if GRANTS.contains(&grant) => {}
        Some(("http", host)) => {
            if let Err(problem) = host.parse::<HttpGrant>() {
                node.report(BAD_VALUE, format!("the grant {grant:?}: {problem}"));
            }
        }
        Some(("sql", store)) if check_name(store).is_ok() => {
            let stores: Vec<_> = (config.endpoints.iter())
                .filter(|it| it.has_sql() && (it.handlers.is_empty() || it.handlers.contains(&handler.into())))
                .map(|it| it.store.name())
                .collect();
            if !stores.contains(&store) {
                let advice = stores.first().map(|it| format!("; to use its endpoint's store, grant \"sql:{it}\""));
                let text = format!(
                    "[handler.{handler}] is granted {grant:?}, and no endpoint that runs it has store = {store:?} \
                     with inbox = {{ mode = \"transaction\" }}"
                );
                node.report(UNKNOWN_NAME, text + &advice.unwrap_or_default());
            }
        }
        _ => {
            let advice = suggest(grant, &GRANTS).unwrap_or_else(|| format!("valid grants: {}", GRANTS.join(", ")));
            node.report(BAD_VALUE, format!("unknown grant {grant:?}; {advice}"));
        }
    }
}
