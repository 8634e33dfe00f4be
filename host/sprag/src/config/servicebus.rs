//! The `[servicebus.NAME]` section.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use sprag_servicebus::{ConnectionString, Settle};

use super::{
    keys::{Kind, Section, key, optional, required},
    parse::{DECLARED, authorities},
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
            "\"management\"",
            "`management` waits for the broker to confirm each settlement. `link` is faster but does not detect \
             rejections.",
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
            "Administration API port, for `sprag topology` and `sprag check`. Default: 443, or 5300 with \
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
        Some("link") => Settle::Link,
        _ => Settle::Management,
    };
    Some(ServiceBus {
        credential,
        by_azservicebus: table.text("client").as_deref() == Some("azservicebus"),
        settle,
        operation_timeout: table.duration("operation_timeout").expect(DECLARED),
        idle_timeout: table.duration("idle_timeout").expect(DECLARED),
        max_message_size: table.bytes("max_message_size").expect(DECLARED),
        administration_port: table.count("administration_port").and_then(|port| u16::try_from(port).ok()),
        authorities: authorities(table, base),
        connection: connection?,
        connection_file: secrets::SecretFile::of(table, "connection"),
    })
}
