//! `[[ingress]]`: incoming webhooks.

mod destination;
mod presets;
mod responses;
mod selectors;
#[cfg(test)]
mod tests;
mod verify;

use std::{collections::BTreeMap, fmt::Display, str::FromStr, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_applications::ingress::{Condition, IngressSettings, Mapping, Selector, Split, header_name};
use sprag_core::ids::EntityName;

use self::{
    presets::Preset,
    responses::{AcceptedSection, HandshakeSection, RejectedSection},
    verify::{Verify, WebhookProvider},
};
use crate::{
    config::Config,
    document::{BAD_VALUE, DUPLICATE, MISSING, Node},
    schema::{bool_or_both, duration, name, one_of, one_or_more, secret},
};

/// Leaves room for a hashed id in a message id of 128 characters.
const MAX_NAME: usize = 50;

#[derive(Deserialize, JsonSchema)]
pub(crate) struct IngressSection {
    /// The NAME in `POST /ingress/NAME`, and the prefix of message ids: at most 50 letters, digits, `-` and `_`.
    #[schemars(transform = name, example = &"stripe")]
    name: String,
    /// Queue, topic or exchange that receives the events, on any broker (docs/connect/publishing.md).
    #[schemars(transform = name, example = &"orders")]
    entity: EntityName,
    /// Signature scheme: `stripe`, `github`, `gitlab`, `shopify`, `slack`, `standard-webhooks`, `svix`, or a table that
    /// describes an HMAC or a token.
    #[schemars(example = &"stripe")]
    verify: Verify,
    /// The provider's signing secret or token, or a list of two during rotation.
    #[schemars(length(min = 1, max = 2), transform = secret, transform = one_or_more)]
    #[schemars(example = &"env:STRIPE_WEBHOOK_SECRET")]
    secret: Vec<String>,
    /// Location of the array of events in a batch, or a list of such arrays. `json:` is the whole body, and `*` enters
    /// each element of an outer array. Default: a request is one event.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/events")]
    split: Option<Vec<String>>,
    /// Location of the event type: `header:NAME`, `query:NAME`, `form:NAME`, `json:/POINTER`, `bool:/POINTER`,
    /// `parent:/POINTER`, `array`, `text:TEXT`, `body-hash` or `unique`, or a list of alternatives. Default: defined by
    /// the preset.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/type")]
    type_from: Option<Vec<String>>,
    /// Location of the id that all redeliveries of an event share. Default: defined by the preset.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/id")]
    id_from: Option<Vec<String>>,
    /// Location of the session id. An event without one gets a session of its own. Default: defined by the preset, or
    /// no sessions.
    #[schemars(length(min = 1), transform = one_or_more)]
    #[schemars(example = ["json:/data/object/customer", "json:/data/object/id", "json:/related_object/id"])]
    session_from: Option<Vec<String>>,
    /// Location of the correlation id. Default: defined by the preset, or none.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/request/id")]
    correlation_from: Option<Vec<String>>,
    /// Event types to store; a final `*` matches any ending. Others are acknowledged and discarded. Default: all
    /// except GitHub's `ping`.
    #[schemars(length(min = 1), example = ["payment_intent.*", "charge.refunded"])]
    types: Option<Vec<String>>,
    /// Conditions that an event must all meet to be stored: `SELECTOR`, `SELECTOR == TEXT` or `SELECTOR != TEXT`.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/data/object/currency == eur")]
    filter: Option<Vec<String>>,
    /// Required for Stripe: store only live events (true), only test events (false), or "both".
    #[schemars(transform = bool_or_both, example = true)]
    livemode: Option<bool>,
    /// Request headers that handlers receive as properties, with names in lower case.
    #[schemars(example = ["X-Shopify-Shop-Domain"])]
    headers: Vec<String>,
    /// Further properties for handlers: a name in lower case, and the location of its value.
    #[schemars(example = json!({ "tenant": "query:tenant" }))]
    properties: BTreeMap<String, String>,
    /// Store a form as a JSON object, which `message.json()` reads, or unchanged. Default: json if a selector starts
    /// with `form:`, otherwise raw.
    #[schemars(transform = one_of(&["json", "raw"]), example = &"json")]
    form: Option<String>,
    /// Form fields and JSON members that are stored as `***`. Default: defined by the preset.
    #[schemars(transform = one_or_more, example = ["form:password", "json:/api_key"])]
    redact: Option<Vec<String>>,
    /// Response to a verified request, whether its events are stored or ignored.
    #[schemars(example = json!({ "status": 202, "body": "" }))]
    accepted: Option<AcceptedSection>,
    /// Response to a missing or wrong signature, timestamp or token.
    #[schemars(example = json!({ "status": 401 }))]
    rejected: Option<RejectedSection>,
    /// Requests with which the provider verifies the URL. The first that matches is answered, and nothing is stored.
    #[schemars(example = json!([{ "method": "GET", "body": "{query:challenge}" }]))]
    handshake: Vec<HandshakeSection>,
    /// Short form of a `handshake` that is verified like an event: the location of a value to echo as plain text.
    #[schemars(length(min = 1), transform = one_or_more, example = &"json:/challenge")]
    challenge_from: Option<Vec<String>>,
    /// Maximum difference between a signed timestamp and the host's clock.
    #[schemars(transform = duration("1s", "7d"), extend("default" = "5m"))]
    tolerance: Duration,
}

impl IngressSection {
    /// `config` holds the entities, the endpoints and the ingresses that precede this one. The preset can raise the
    /// limits of the first two.
    pub(crate) fn resolve(mut self, node: &Node<'_>, config: &mut Config) -> Option<IngressSettings> {
        if let Ok(destination) = config.destination(&self.entity) {
            let name = destination.name();
            // Such an endpoint's transport takes the sends to this name, also those that were meant for the engine.
            if name != self.entity && config.endpoints.iter().any(|it| it.remote.is_some() && it.source == name) {
                node.reject("entity", format!("{name:?} is also a source on Service Bus; rename the engine's entity"));
            }
            self.entity = name;
        }
        self.check_name(node, config);
        let provider = self.verify.clone().resolve(&node.get("verify"), self.tolerance);
        let preset = provider.as_ref().map_or(&presets::CUSTOM, |provider| provider.preset);
        let has_sessions = node.has("session_from") || !preset.session_from.is_empty();
        destination::raise_limits(&self.entity, preset, config);
        let max_body_bytes = destination::check(node, &self.entity, has_sessions, config);
        let provider = provider?;
        if node.has("tolerance") && !provider.has_timestamp() {
            node.reject(
                "tolerance",
                format!("{} signs no timestamp, so `tolerance` has no effect; remove it", node.label),
            );
        }
        if self.secret.len() > 2 {
            node.reject("secret", format!("{} has more than two secrets; keep the old and the new one", node.label));
        }
        let secrets: &[String] = if node.document.is_offline { &[] } else { &self.secret };
        let verifiers = provider.verifiers(&node.get("secret"), secrets);
        let split = self.resolve_split(node);
        let mapping = self.resolve_mapping(node, &provider, config);
        let challenge_from: Vec<Selector> = parse_list(node, "challenge_from", self.challenge_from.as_deref(), &[]);
        if challenge_from.iter().any(Selector::is_constant) {
            node.reject(
                "challenge_from",
                "a fixed `challenge_from` would make every event a challenge, and store none",
            );
        }
        let configured = node.get("handshake").items().into_iter().zip(self.handshake);
        let of_preset =
            preset.handshakes.iter().map(|handshake| (node.get("verify"), HandshakeSection::from(handshake)));
        let handshakes =
            configured.chain(of_preset).filter_map(|(node, section)| section.resolve(&node, &provider)).collect();

        let mut warnings = destination::warnings(&self.entity, preset, config);
        warnings.extend(selectors::warnings(&mapping, &split));
        if preset.has_livemode {
            warnings.extend(selectors::check_stripe_sessions(&mapping));
        }
        Some(IngressSettings {
            name: self.name,
            entity: self.entity,
            verifiers,
            split,
            mapping,
            handshakes,
            challenge_from,
            accepted: self.accepted.unwrap_or_default().resolve(&node.get("accepted"), preset),
            rejected: self.rejected.unwrap_or_default().resolve(&node.get("rejected"), preset),
            max_body_bytes: max_body_bytes?,
            warnings,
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

    fn resolve_split(&self, node: &Node<'_>) -> Split {
        let parse = |text: &String| {
            let pointer = text.strip_prefix("json:").ok_or_else(|| {
                format!("expected \"json:/POINTER\", or \"json:\" for a body that is an array, not {text:?}")
            });
            let node = node.get("split");
            node.check(BAD_VALUE, node.check(BAD_VALUE, pointer)?.parse())
        };
        Split(self.split.iter().flatten().filter_map(parse).collect())
    }

    fn resolve_mapping(&self, node: &Node<'_>, provider: &WebhookProvider, config: &Config) -> Mapping {
        let preset = provider.preset;
        for (key, default, example) in
            [("type_from", preset.type_from, "json:/type"), ("id_from", preset.id_from, "json:/id")]
        {
            if default.is_empty() && !node.has(key) {
                node.report(MISSING, format!("{} needs `{key}`, for instance {key} = {example:?}", node.label));
            }
        }
        for pattern in self.types.iter().flatten() {
            if pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
                node.reject("types", format!("{pattern:?} in `types` may have a `*` only at its end"));
            }
        }
        let has_sessions = !preset.is_session_optional || destination::requires_sessions(&self.entity, config);
        let default_sessions = if has_sessions { preset.session_from } else { &[] };
        let headers = preset.headers.iter().copied().chain(self.headers.iter().map(String::as_str));
        let mut mapping = Mapping {
            type_from: parse_list(node, "type_from", self.type_from.as_deref(), preset.type_from),
            id_from: self.resolve_ids(node, preset),
            session_from: parse_list(node, "session_from", self.session_from.as_deref(), default_sessions),
            correlation_from: parse_list(
                node,
                "correlation_from",
                self.correlation_from.as_deref(),
                preset.correlation_from,
            ),
            types: self.types.clone(),
            test_type: preset.test_type,
            variant_prefix: preset.variant_prefix,
            filter: self.resolve_filter(node, preset),
            headers: headers.filter_map(|name| node.get("headers").check(BAD_VALUE, header_name(name))).collect(),
            properties: self.resolve_properties(node),
            redact: parse_list(node, "redact", self.redact.as_deref(), preset.redact),
            converts_forms: false,
        };
        if !mapping.redact.iter().all(|selector| matches!(selector, Selector::Form(_) | Selector::Json(_))) {
            node.reject("redact", format!("`redact` in {} takes only \"form:NAME\" and \"json:/POINTER\"", node.label));
        }
        for token in provider.token_locations() {
            selectors::forbid_token(node, &mapping, token);
            mapping.redact.push(token.clone());
        }
        let used = selectors::by_key(&mapping).into_iter().map(|(_, selector)| selector);
        let reads_forms = used.chain(&mapping.redact).any(|selector| matches!(selector, Selector::Form(_)));
        mapping.converts_forms = self.form.as_deref().map_or(reads_forms, |form| form == "json");
        mapping
    }

    fn resolve_ids(&self, node: &Node<'_>, preset: &Preset) -> Vec<Selector> {
        let id_from: Vec<Selector> = parse_list(node, "id_from", self.id_from.as_deref(), preset.id_from);
        let tells_elements_apart = |selector: &Selector| {
            let is_own = |part: &&Selector| matches!(part, Selector::Json(_) | Selector::BodyHash | Selector::Unique);
            selector.parts().iter().any(is_own)
        };
        if id_from.iter().any(Selector::is_constant) {
            node.reject(
                "id_from",
                "a fixed `id_from` would make every event a duplicate of the first; use \"body-hash\"",
            );
        } else if self.split.is_some() && !id_from.iter().all(tells_elements_apart) {
            node.reject(
                "id_from",
                "with `split`, an id from outside the event would make all events of a batch duplicates of the first; \
                 set `id_from` to \"json:/POINTER\" or \"body-hash\"",
            );
        }
        id_from
    }

    fn resolve_filter(&self, node: &Node<'_>, preset: &Preset) -> Vec<Condition> {
        let mut filter = parse_list(node, "filter", self.filter.as_deref(), &[]);
        if !preset.has_livemode {
            node.forbid(&["livemode"], |key| {
                format!("`{key}` requires verify = \"stripe\"; otherwise set filter = \"bool:/livemode == true\"")
            });
        } else if let Some(is_live) = self.livemode {
            let condition = format!("bool:/livemode != {}", !is_live);
            filter.extend(node.get("livemode").check(BAD_VALUE, condition.parse::<Condition>()));
        } else if !node.has("livemode") {
            let choices = "livemode = true for live events, livemode = false for test events, or livemode = \"both\"";
            let cause = "Stripe signs test events too";
            node.report(MISSING, format!("{} needs `livemode`, because {cause}; set {choices}", node.label));
        }
        filter
    }

    fn resolve_properties(&self, node: &Node<'_>) -> Vec<(String, Selector)> {
        let parse = |(name, selector): (&String, &String)| {
            let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
            let node = node.get("properties");
            let selector = match name.len() {
                1..=MAX_NAME if name.bytes().all(is_allowed) => node.check(BAD_VALUE, selector.parse::<Selector>()),
                _ => {
                    let error =
                        format!("the name {name:?} must have 1 to {MAX_NAME} lower-case letters, digits, `-` and `_`");
                    node.check(BAD_VALUE, Err(error))
                }
            };
            Some((name.clone(), selector?))
        };
        self.properties.iter().filter_map(parse).collect()
    }
}

fn parse_list<T: FromStr<Err: Display>>(
    node: &Node<'_>,
    key: &str,
    configured: Option<&[String]>,
    preset: &[&str],
) -> Vec<T> {
    let texts = configured.map_or_else(|| preset.to_vec(), |texts| texts.iter().map(String::as_str).collect());
    texts.into_iter().filter_map(|text| node.get(key).check(BAD_VALUE, text.parse())).collect()
}

pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let named = |ingress: &IngressSettings| -> Vec<String> {
        ingress.warnings.iter().map(|warning| format!("ingress {:?}: {warning}", ingress.name)).collect()
    };
    config.ingresses.iter().flat_map(named).collect()
}
