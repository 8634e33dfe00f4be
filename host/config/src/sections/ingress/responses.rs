//! `accepted`, `rejected` and `handshake` of an ingress.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_applications::ingress::{Guard, Handshake, Method, Proof, Reply, SigningKey, TokenSource, header_name};

use super::{
    presets::{Preset, PresetHandshake},
    verify::{WebhookProvider, parse_token_location},
};
use crate::{
    document::{BAD_VALUE, MISSING, Node, SECRET},
    schema::{one_of, one_or_more, secret},
};

#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct AcceptedSection {
    /// HTTP status. Default: 200.
    #[schemars(range(min = 200, max = 299), example = 202)]
    status: Option<u16>,
    /// Body, with placeholders such as {json:/id}; "" sends none. Default: Sprag's JSON, or the preset's body.
    #[schemars(length(min = 0), example = &"<Response/>")]
    body: Option<String>,
    /// Content type of `body`. Default: application/json for a JSON object, otherwise text/plain.
    #[schemars(example = &"text/xml")]
    content_type: Option<String>,
    /// Response headers. Their values may have placeholders.
    #[schemars(example = json!({ "X-Client-Id": "{header:X-Client-Id}" }))]
    headers: BTreeMap<String, String>,
}

#[derive(Default, Deserialize, JsonSchema)]
pub(super) struct RejectedSection {
    /// HTTP status. Default: 403, or the preset's status.
    #[schemars(range(min = 400, max = 599), example = 401)]
    status: Option<u16>,
    /// Body; "" sends none. Default: the problem as JSON.
    #[schemars(length(min = 0), example = &"Unauthorized")]
    body: Option<String>,
    /// Content type of `body`. Default: application/json for a JSON object, otherwise text/plain.
    #[schemars(example = &"text/plain")]
    content_type: Option<String>,
    /// Response headers.
    #[schemars(example = json!({ "WWW-Authenticate": "Basic realm=webhooks" }))]
    headers: BTreeMap<String, String>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct HandshakeSection {
    /// HTTP method of the request.
    #[schemars(transform = one_of(&["POST", "GET", "HEAD", "OPTIONS"]), extend("default" = "POST"))]
    method: String,
    /// Conditions that identify the request, as in `filter`. It must also have a value for each placeholder.
    #[schemars(length(min = 1), transform = one_or_more, example = &"query:hub.mode == subscribe")]
    when: Option<Vec<String>>,
    /// Whether the request must pass the ingress's `verify`. Default: true for a POST without `token`.
    #[schemars(example = false)]
    verify: Option<bool>,
    /// Location of a token that must equal the handshake's `secret`.
    #[schemars(example = &"query:hub.verify_token")]
    token: Option<String>,
    /// The expected `token`.
    #[schemars(transform = secret, example = &"env:META_VERIFY_TOKEN")]
    secret: Option<String>,
    /// HTTP status. Default: 200.
    #[schemars(range(min = 200, max = 299), example = 200)]
    status: Option<u16>,
    /// Body, with placeholders such as {query:NAME}, {json:/POINTER} and {hmac:json:/POINTER}. Default: none.
    #[schemars(length(min = 0), example = &"{query:hub.challenge}")]
    body: Option<String>,
    /// Content type of `body`. Default: application/json for a JSON object, otherwise text/plain.
    #[schemars(example = &"text/plain")]
    content_type: Option<String>,
    /// Response headers. Their values may have placeholders.
    #[schemars(example = json!({ "X-Hook-Secret": "{header:X-Hook-Secret}" }))]
    headers: BTreeMap<String, String>,
}

impl AcceptedSection {
    pub(super) fn resolve(self, node: &Node<'_>, preset: &Preset) -> Reply {
        let body = self.body.as_deref().or(preset.accepted_body);
        let reply = parse_reply(node, self.status, body, self.content_type.as_deref(), &self.headers);
        forbid_hmac(node, reply)
    }
}

impl RejectedSection {
    pub(super) fn resolve(self, node: &Node<'_>, preset: &Preset) -> Reply {
        let status = self.status.or(preset.rejected_status);
        let reply = parse_reply(node, status, self.body.as_deref(), self.content_type.as_deref(), &self.headers);
        forbid_hmac(node, reply)
    }
}

fn forbid_hmac(node: &Node<'_>, reply: Option<Reply>) -> Reply {
    let reply = reply.unwrap_or_default();
    if reply.has_hmac() {
        node.report(BAD_VALUE, format!("{}: only a `handshake` can have an {{hmac:...}}", node.subject));
    }
    reply
}

fn parse_reply(
    node: &Node<'_>,
    status: Option<u16>,
    body: Option<&str>,
    content_type: Option<&str>,
    headers: &BTreeMap<String, String>,
) -> Option<Reply> {
    if content_type.is_some() && !node.has("body") {
        node.reject("content_type", format!("`content_type` in {} requires `body`", node.label));
    }
    let parse_header = |(name, value): (&String, &String)| {
        let header = header_name(name).and_then(|name| Ok((name, value.parse()?)));
        node.get("headers").check(BAD_VALUE, header)
    };
    node.check(BAD_VALUE, Reply::new(status, body, content_type, headers.iter().filter_map(parse_header).collect()))
}

impl From<&PresetHandshake> for HandshakeSection {
    fn from(preset: &PresetHandshake) -> Self {
        Self {
            method: Method::POST.to_string(),
            when: Some(vec![preset.when.to_owned()]),
            verify: Some(preset.is_signed),
            token: None,
            secret: None,
            status: None,
            body: Some(preset.body.to_owned()),
            content_type: None,
            headers: BTreeMap::new(),
        }
    }
}

impl HandshakeSection {
    pub(super) fn resolve(self, node: &Node<'_>, provider: &WebhookProvider) -> Option<Handshake> {
        let method: Method = node.get("method").check(BAD_VALUE, self.method.parse())?;
        let parse_condition = |text: &String| node.get("when").check(BAD_VALUE, text.parse());
        let when = self.when.iter().flatten().filter_map(parse_condition).collect();
        let guard = self.resolve_guard(node, &method)?;
        let reply = parse_reply(node, self.status, self.body.as_deref(), self.content_type.as_deref(), &self.headers)?;
        if method == Method::POST && self.when.is_none() && reply.selectors().all(|it| it.is_constant()) {
            node.report(MISSING, format!("{} would answer every event, and store none; add `when`", node.label));
        }
        let is_signed = provider.proofs.iter().any(|(proof, _)| matches!(proof, Proof::Signature(_)));
        if reply.has_hmac() && !(is_signed && matches!(guard, Guard::Verify)) {
            let risk = "otherwise anyone could have a forged event signed";
            node.report(BAD_VALUE, format!("{} must verify a signature to use {{hmac:...}}; {risk}", node.label));
        }
        Some(Handshake { method, when, guard, reply })
    }

    fn resolve_guard(&self, node: &Node<'_>, method: &Method) -> Option<Guard> {
        let Some(location) = &self.token else {
            node.forbid(&["secret"], |key| format!("`{key}` in {} requires `token`", node.label));
            return Some(if self.verify.unwrap_or(method == Method::POST) { Guard::Verify } else { Guard::Open });
        };
        if self.verify == Some(true) {
            node.reject("verify", format!("{} is authenticated by its `token`; remove `verify`", node.label));
        }
        if !node.has("secret") && !node.document.is_offline {
            node.report(MISSING, format!("{} needs `secret`, for instance secret = \"env:VERIFY_TOKEN\"", node.label));
        }
        let selector = node.get("token").check(BAD_VALUE, parse_token_location(location))?;
        let secret = self.secret.as_deref()?.trim();
        if secret.is_empty() {
            node.get("secret").report(SECRET, format!("the `secret` of {} is empty", node.label));
        }
        Some(Guard::Token(TokenSource { selector, prefix: String::new(), encoding: None }, SigningKey(secret.into())))
    }
}
