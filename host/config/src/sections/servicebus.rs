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
