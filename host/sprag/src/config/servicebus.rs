//! The `[servicebus.NAME]` section.

use std::{
    num::NonZeroU32,
    path::{Path, PathBuf},
    time::Duration,
};

use sprag_servicebus::{ConnectionString, Proxy, Settle};

use super::{
    keys::{Kind, Section, key, optional, required},
    parse::{DECLARED, authorities, count},
    read::{self, Table},
    secrets,
};

pub(crate) static SERVICEBUS: Section = Section {
    doc: "An Azure Service Bus namespace or compatible broker. Sources select it with `transport`.",
    keys: &[
        required(
            "connection",
            Kind::Secret,
            "\"env:SERVICEBUS_CONNECTION\"",
            "Connection string with Listen and Send permissions. With `credential`, only Endpoint=sb://NAMESPACE.",
        ),
        optional(
            "credential",
            Kind::Choice(&["environment", "workload-identity", "managed-identity"]),
            "\"managed-identity\"",
            "Authenticate with Microsoft Entra ID instead of a key.",
        ),
        key(
            "client",
            Kind::Choice(&["sprag", "azservicebus"]),
            "\"sprag\"",
            "AMQP client. `azservicebus` has weaker guarantees and requires the build feature of that name.",
        ),
        key(
            "settle",
            Kind::Choice(&["management", "link"]),
            "\"link\"",
            "`link` settles messages as Microsoft's SDKs do. `management` always uses their fallback, a request.",
        ),
        optional(
            "transport",
            Kind::Choice(&["amqp", "websockets"]),
            "\"websockets\"",
            "`websockets` uses port 443 instead of 5671. Default: the connection string's TransportType, or `amqp`.",
        ),
        optional(
            "proxy",
            Kind::Text,
            "\"http://proxy.example:3128\"",
            "HTTP proxy for this namespace. Give a URL with a password as env:NAME or file:PATH. Default: HTTPS_PROXY \
             for WebSockets and the administration API.",
        ),
        key("peek_rate", Kind::Count(100, 1_000_000), "400", "Messages per second that listings and counts may peek."),
        key(
            "dead_letter_interval",
            Kind::Duration("1s", "1h"),
            "\"1m\"",
            "How often to poll for messages that the broker has dead-lettered.",
        ),
        key("operation_timeout", Kind::Duration("1s", "5m"), "\"30s\"", "Timeout for a request, send or link attach."),
        key(
            "idle_timeout",
            Kind::Duration("2s", "4m"),
            "\"30s\"",
            "Treat the connection as lost after this long without traffic or heartbeats.",
        ),
        key(
            "max_message_size",
            Kind::Bytes("1KiB", "100MiB"),
            "\"256KiB\"",
            "Maximum body size of the namespace: 256 KiB in the Standard tier.",
        ),
        optional(
            "administration_port",
            Kind::Count(1, 65_535),
            "5300",
            "Administration API port, for counts, `sprag topology` and `sprag check`. Default: 443, or 5300 with \
             UseDevelopmentEmulator=true.",
        ),
        optional(
            "ca_files",
            Kind::Texts,
            "[\"ca.pem\"]",
            "PEM files with CA certificates to trust in addition to the system's.",
        ),
    ],
    later: &[],
};

/// A namespace of Service Bus.
#[derive(Debug, Clone)]
pub(crate) struct ServiceBus {
    pub connection: ConnectionString,
    pub connection_file: Option<secrets::SecretFile>,
    /// An identity in place of the connection string's key, by its name.
    pub credential: Option<String>,
    /// Through the crate `azservicebus` instead of the client of our own.
    pub by_azservicebus: bool,
    pub settle: Settle,
    /// `None` leaves it to the connection string.
    pub websockets: Option<bool>,
    pub proxy: Option<Proxy>,
    pub peek_rate: NonZeroU32,
    pub dead_letter_interval: Duration,
    pub operation_timeout: Duration,
    pub idle_timeout: Duration,
    pub max_message_size: u64,
    /// None: the usual one.
    pub administration_port: Option<u16>,
    pub authorities: Vec<PathBuf>,
}

pub(super) fn read_servicebus(table: &Table<'_, '_>, base: &Path) -> Option<ServiceBus> {
    let credential = table.text("credential");
    let connection = table.secret("connection").and_then(|text| {
        // An identity needs the address only; what stands for a key is never shown to anybody.
        let text = if credential.is_some() { format!("{text};SharedAccessSignature=-") } else { text };
        ConnectionString::parse(&text)
            .map_err(|error| table.source.found(table.span_of("connection"), read::SECRET, error.to_string()))
            .ok()
    });
    let settle = match table.text("settle").as_deref() {
        Some("management") => Settle::Management,
        _ => Settle::Link,
    };
    Some(ServiceBus {
        credential,
        by_azservicebus: table.text("client").as_deref() == Some("azservicebus"),
        settle,
        websockets: table.text("transport").map(|transport| transport == "websockets"),
        proxy: read_proxy(table),
        peek_rate: NonZeroU32::new(count(table, "peek_rate")).expect(DECLARED),
        dead_letter_interval: table.duration("dead_letter_interval").expect(DECLARED),
        operation_timeout: table.duration("operation_timeout").expect(DECLARED),
        idle_timeout: table.duration("idle_timeout").expect(DECLARED),
        max_message_size: table.bytes("max_message_size").expect(DECLARED),
        administration_port: table.count("administration_port").and_then(|port| u16::try_from(port).ok()),
        authorities: authorities(table, base),
        connection: connection?,
        connection_file: secrets::SecretFile::of(table, "connection"),
    })
}

fn read_proxy(table: &Table<'_, '_>) -> Option<Proxy> {
    let text = table.text("proxy")?;
    let is_secret = text.starts_with("env:") || text.starts_with("file:") || text.contains('@');
    let url = if is_secret { table.secret("proxy")? } else { text };
    Proxy::parse(&url).map_err(|error| table.source.found(table.span_of("proxy"), read::BAD_VALUE, error)).ok()
}
