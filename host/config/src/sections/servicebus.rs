//! The `[servicebus.NAME]` section.

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_servicebus::{ConnectionString, Proxy};

use crate::{
    document::{BAD_VALUE, Node, SECRET},
    schema::{mirror_enum, one_of, secret},
    secrets::is_reference,
    settings::servicebus::{ServiceBus, ServiceBusOptions},
    validate,
};

mirror_enum!(Settle => sprag_servicebus::Settle: Management, Link);

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ServiceBusSection {
    /// Connection string with Listen and Send permissions. With `credential`, only Endpoint=sb://NAMESPACE.
    #[schemars(transform = secret, example = &"env:SERVICEBUS_CONNECTION")]
    connection: String,
    /// AMQP client. `azservicebus` has weaker guarantees and requires the build feature of that name.
    #[schemars(transform = one_of(&["sprag", "azservicebus"]), extend("default" = "sprag"))]
    client: String,
    /// `link` settles messages as Microsoft's SDKs do. `management` always uses their fallback, a request.
    #[schemars(extend("default" = "link"))]
    settle: Settle,
    /// `websockets` uses port 443 instead of 5671. Default: the connection string's TransportType, or `amqp`.
    #[schemars(transform = one_of(&["amqp", "websockets"]), example = &"websockets")]
    transport: Option<String>,
    /// HTTP proxy for this namespace. Give a URL with a password as env:NAME or file:PATH. Default: HTTPS_PROXY for
    /// WebSockets and the administration API.
    #[schemars(example = &"http://proxy.example:3128")]
    proxy: Option<String>,
    #[serde(flatten)]
    options: ServiceBusOptions,
}

impl ServiceBusSection {
    pub(crate) fn resolve(mut self, node: &Node<'_>) -> Option<ServiceBus> {
        if self.options.credential.is_some() {
            // The parser requires a key or signature. This placeholder is never sent.
            self.connection.push_str(";SharedAccessSignature=-");
        }
        let proxy = self.proxy.and_then(|text| {
            let node = node.get("proxy");
            let is_secret = is_reference(&text) || text.contains('@');
            let url = if is_secret { validate::read_secret(&node)? } else { text };
            node.check(BAD_VALUE, Proxy::parse(url.trim()).map_err(|problem| format!("invalid proxy URL: {problem}")))
        });
        Some(ServiceBus {
            connection: node.get("connection").check(SECRET, ConnectionString::parse(&self.connection))?,
            connection_file: node.get("connection").secret_file(),
            by_azservicebus: self.client == "azservicebus",
            settle: self.settle.into(),
            websockets: self.transport.map(|transport| transport == "websockets"),
            proxy,
            options: ServiceBusOptions { authorities: node.document.paths(&self.options.authorities), ..self.options },
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::parse::parse;

    #[test]
    fn connector_mode_has_a_queue_in_the_engine_and_rejects_settings_that_it_cannot_serve() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("bus"), "Endpoint=sb://h;SharedAccessKeyName=a;SharedAccessKey=b").unwrap();
        std::fs::write(dir.path().join("db"), "postgres://u@h/d").unwrap();
        let text = "servicebus.prod.connection = 'file:bus'\nstore.db = { kind = 'postgres', url = 'file:db' }\n\
                    [[endpoint]]\nname = 'a'\nhandlers = ['a']\n\
                    source = { transport = 'prod', queue = 'q', mode = 'connector', max_backlog = 5 }\n";
        let config = parse(text, dir.path()).unwrap_or_else(|findings| panic!("{findings:?}"));
        let inbound = config.source_of(&config.endpoints[0]).unwrap();
        assert_eq!((inbound.name.as_str(), inbound.requires_session), ("a.inbound", true));
        for (from, to, expected) in [
            ("'connector'", "'direct'", "`max_backlog` of a source is for"),
            ("transport = 'prod',", "", "`mode` of a source is for Service Bus only"),
            ("'prod'", "'prad'", "there is no [servicebus.prad]"),
            ("queue = 'q'", "topology = 'nimbus'", "NimBus looks for blocked sessions"),
            ("max_backlog = 5", "forward = false", "needs a subscription"),
            ("name = 'a'", "name = 'a'\nstore = 'db'", "hosts that share only a store"),
            ("5 }", "5 }\n[[endpoint]]\nname = 'b'\nsource = { transport = 'prod', queue = 'q' }", "two endpoints"),
        ] {
            let findings = format!("{:?}", parse(&text.replace(from, to), dir.path()).unwrap_err());
            assert!(findings.contains(expected), "{findings}");
        }
    }

    #[test]
    fn an_idle_timeout_that_azure_refuses_is_raised_with_a_warning() {
        for (suffix, given, used) in [("", 5, 20), ("", 20, 20), (";UseDevelopmentEmulator=true", 5, 5)] {
            let dir = tempfile::tempdir().unwrap();
            let connection = format!("Endpoint=sb://localhost;SharedAccessKeyName=a;SharedAccessKey=b{suffix}");
            std::fs::write(dir.path().join("connection"), connection).unwrap();
            let text = format!("[servicebus.prod]\nconnection = 'file:connection'\nidle_timeout = '{given}s'");
            let config = parse(&text, dir.path()).unwrap_or_else(|findings| panic!("{findings:?}"));
            assert_eq!(config.servicebus["prod"].usable_idle_timeout(), Duration::from_secs(used));
            let is_reported = config.warnings().iter().any(|it| it.starts_with("servicebus.prod.idle_timeout is 5s"));
            assert_eq!(is_reported, given != used);
        }
    }
}
