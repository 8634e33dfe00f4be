//! `[host]` and `[embedded]`: the process and its listeners.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::mask::Masks;
use sprag_files::read_configuration;

use crate::{
    document::{BAD_VALUE, MISSING, Node},
    settings::host::{Embedded, HostOptions, Tls},
};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct HostSection {
    #[serde(flatten)]
    host: HostOptions,
    /// JSON paths to hide from operators, case-insensitive. If set, non-JSON bodies are hidden entirely. Handlers are
    /// not affected. Default: none.
    #[schemars(example = ["$.card.number", "$.items[*].price"])]
    mask: Vec<String>,
}

impl HostSection {
    pub(crate) fn resolve(self, node: &Node<'_>) -> HostOptions {
        let host = self.host;
        let base = node.document.base;
        if !host.console.ip().is_loopback() && host.console_names.is_empty() {
            let console = host.console;
            let port = console.port();
            let text = format!(
                "`console` in [host]: {console} can be reached from other machines; use 127.0.0.1:{port}, or list the \
                 accepted host names in `console_names`"
            );
            node.reject("console", text);
        }
        if host.applications == Some(host.console) && host.console.port() != 0 {
            let text = format!("`applications` in [host]: {} is the console's address; use another port", host.console);
            node.reject("applications", text);
        }
        for (item, path) in node.get("mask").items().iter().zip(&self.mask) {
            item.check(BAD_VALUE, Masks::new([path.as_str()]));
        }
        // A UTF-8 byte order mark in the key's file is part of the key: without it, messages that were signed before
        // an upgrade would fail verification.
        const BOM: &str = "\u{feff}";
        let file = node.get("control_key").text().and_then(|text| Some(base.join(text.strip_prefix("file:")?)));
        let file = file.filter(|file| !node.document.is_offline && file.is_file());
        let has_bom =
            file.is_some_and(|file| read_configuration(&file).is_ok_and(|key| key.starts_with(BOM.as_bytes())));
        HostOptions {
            data: base.join(host.data),
            handlers: base.join(host.handlers),
            migrations: host.migrations.map(|directory| base.join(directory)),
            control_key: host.control_key.map(|key| if has_bom { format!("{BOM}{key}") } else { key }),
            // Invalid paths were reported above.
            masks: Masks::new(self.mask.iter().map(String::as_str)).unwrap_or_default(),
            ..host
        }
    }
}

impl Embedded {
    pub(crate) fn resolve(mut self, node: &Node<'_>) -> Self {
        let public = |address: Option<SocketAddr>| address.filter(|address| !address.ip().is_loopback());
        let reject = |key: &str, problem: &str| node.reject(key, format!("`{key}` in [embedded]: {problem}"));
        if let Some(address) = public(self.listen.address).filter(|_| !self.plain_beyond_loopback) {
            let fix = "use `tls`, or set `plain_beyond_loopback = true`";
            reject("listen", &format!("{address} can be reached from other machines without encryption; {fix}"));
        }
        if let Some(address) = public(self.administration.address) {
            if self.tls.is_none() {
                let fix = "set `tls`, or listen on loopback behind a TLS proxy";
                reject("administration", &format!("plain HTTP beyond loopback would expose credentials; {fix}"));
            } else if self.administration_names.is_empty() {
                let fix = "list the accepted host names in `administration_names`";
                reject("administration", &format!("{address} can be reached from other machines; {fix}"));
            }
        }
        let addresses = [self.listen.address, self.tls.as_ref().map(|tls| tls.listen), self.administration.address];
        if let Some(address) = addresses.into_iter().find_map(public).filter(|_| !node.has("keys")) {
            let risk = format!("anyone who can reach {address} could read and send messages");
            node.report(MISSING, format!("[embedded] has no `keys`, so {risk}; add a key"));
        }
        self.listen.is_asked_for = node.has("listen");
        self.administration.is_asked_for = node.has("administration");
        let base = node.document.base;
        let tls = self.tls.map(|tls| Tls { certificate: base.join(tls.certificate), key: base.join(tls.key), ..tls });
        Self { is_written: node.value.is_some(), tls, ..self }
    }
}
