//! `[[ingress]]`: incoming webhooks.

mod destination;
#[cfg(test)]
mod tests;
mod verify;

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_console::ingress::{Mapping, Selector, Settings, header_name};
use sprag_core::ids::EntityName;

pub(super) use self::destination::warnings;
use self::verify::{Provider, Verify};
use super::{
    Config,
    document::{BAD_VALUE, DUPLICATE, MISSING, Node, SECRET},
    schema::{duration, name, one_or_more, secret},
};

/// Leaves room for a hashed id in a message id of 128 characters.
const MAX_NAME: usize = 50;

#[derive(Deserialize, JsonSchema)]
pub(super) struct IngressSection {
    /// The NAME in `POST /ingress/NAME`, and the prefix of message ids: at most 50 letters, digits, `-` and `_`.
    #[schemars(transform = name, example = &"stripe")]
    name: String,
    /// Queue or topic of the host's engine that receives the events.
    #[schemars(transform = name, example = &"orders")]
    entity: EntityName,
    /// Signature scheme: `stripe`, `github`, `standard-webhooks`, `svix`, or a table that describes an HMAC.
    #[schemars(example = &"stripe")]
    verify: Verify,
    /// The provider's signing secret, or a list of two during rotation.
    #[schemars(length(min = 1, max = 2), transform = secret, transform = one_or_more)]
    #[schemars(example = &"env:STRIPE_WEBHOOK_SECRET")]
    secret: Vec<String>,
    /// Location of the event type: `header:NAME`, `json:/POINTER`, `text:TEXT` or `body-hash`, or a list of
    /// alternatives. Default: defined by the preset.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/type")]
    type_from: Option<Vec<String>>,
    /// Location of the id that all redeliveries of an event share. Default: defined by the preset.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/id")]
    id_from: Option<Vec<String>>,
    /// Location of the session id. An event without one gets a session of its own. Default: no sessions.
    #[schemars(length(min = 1), transform = one_or_more)]
    #[schemars(example = ["json:/data/object/metadata/order", "json:/data/object/customer"])]
    session_from: Option<Vec<String>>,
    /// Event types to store; a final `*` matches any ending. Others are acknowledged and discarded. Default: all
    /// except GitHub's `ping`.
    #[schemars(length(min = 1), example = ["payment_intent.*", "charge.refunded"])]
    types: Option<Vec<String>>,
    /// Request headers that handlers receive as properties, with names in lower case.
    #[schemars(example = ["X-Shopify-Shop-Domain"])]
    headers: Vec<String>,
    /// Location of the challenge in a URL verification request, such as Slack's. It is echoed, and nothing is stored.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/challenge")]
    challenge_from: Option<Vec<String>>,
    /// Maximum difference between a signed timestamp and the host's clock.
    #[schemars(transform = duration("1s", "7d"), extend("default" = "5m"))]
    tolerance: Duration,
}

impl IngressSection {
    /// `config` holds the entities, the endpoints and the ingresses that precede this one.
    pub(super) fn resolve(self, node: &Node<'_>, config: &Config) -> Option<Settings> {
        self.check_name(node, config);
        let max_body_bytes = destination::check(node, &self.entity, config);
        let provider = self.verify.clone().resolve(&node.get("verify"), self.tolerance)?;
        if node.has("tolerance") && provider.scheme.timestamp.is_none() {
            node.reject(
                "tolerance",
                format!("{} signs no timestamp, so `tolerance` has no effect; remove it", node.label),
            );
        }
        if self.secret.len() > 2 {
            node.reject("secret", format!("{} has more than two secrets; keep the old and the new one", node.label));
        }
        let secrets = self.secret.iter().filter(|_| !node.document.is_offline);
        let keys = secrets.filter_map(|text| node.get("secret").check(SECRET, provider.parse_secret(text))).collect();
        let mapping = self.resolve_mapping(node, &provider);
        let challenge_from = parse_selectors(node, "challenge_from", self.challenge_from.as_deref(), &[]);
        if challenge_from.iter().any(Selector::is_constant) {
            node.reject(
                "challenge_from",
                "a fixed `challenge_from` would make every event a challenge, and store none",
            );
        }
        Some(Settings {
            name: self.name,
            entity: self.entity,
            scheme: provider.scheme,
            keys,
            mapping,
            challenge_from,
            max_body_bytes: max_body_bytes?,
        })
    }

    fn check_name(&self, node: &Node<'_>, config: &Config) {
        let name = &self.name;
        if name.len() > MAX_NAME || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            let rule = format!("use at most {MAX_NAME} ASCII letters, digits, `-` and `_`");
            node.reject("name", format!("the ingress name {name:?} becomes part of a URL; {rule}"));
        }
        if config.ingresses.iter().any(|other| other.name == *name) {
            node.get("name").report(DUPLICATE, format!("there are two ingresses named {name:?}"));
        }
    }

    fn resolve_mapping(&self, node: &Node<'_>, provider: &Provider) -> Mapping {
        for (key, preset, example) in
            [("type_from", provider.type_from, "json:/type"), ("id_from", provider.id_from, "json:/id")]
        {
            if preset.is_empty() && !node.has(key) {
                node.report(MISSING, format!("{} needs `{key}`, for instance {key} = {example:?}", node.label));
            }
        }
        let id_from = parse_selectors(node, "id_from", self.id_from.as_deref(), provider.id_from);
        if id_from.iter().any(Selector::is_constant) {
            node.reject(
                "id_from",
                "a fixed `id_from` would make every event a duplicate of the first; use \"body-hash\"",
            );
        }
        for pattern in self.types.iter().flatten() {
            if pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
                node.reject("types", format!("{pattern:?} in `types` may have a `*` only at its end"));
            }
        }
        let parse_header = |name: &String| node.get("headers").check(BAD_VALUE, header_name(name));
        Mapping {
            type_from: parse_selectors(node, "type_from", self.type_from.as_deref(), provider.type_from),
            id_from,
            session_from: parse_selectors(node, "session_from", self.session_from.as_deref(), &[]),
            types: self.types.clone(),
            test_type: provider.test_type,
            headers: self.headers.iter().filter_map(parse_header).collect(),
        }
    }
}

fn parse_selectors(node: &Node<'_>, key: &str, configured: Option<&[String]>, preset: &[&str]) -> Vec<Selector> {
    let texts = configured.map_or_else(|| preset.to_vec(), |texts| texts.iter().map(String::as_str).collect());
    texts.into_iter().filter_map(|text| node.get(key).check(BAD_VALUE, text.parse())).collect()
}
