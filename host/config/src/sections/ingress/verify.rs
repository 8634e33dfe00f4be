//! `verify` of an ingress: the presets' signature schemes, and the table for any other HMAC or token.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_applications::ingress::{
    Encoding, HmacAlgorithm, Proof, Scheme, Selector, SignedContent, SigningKey, TimestampSource, TokenSource,
    Verifier, header_name,
};

use super::presets::{self, Preset};
use crate::{
    document::{BAD_VALUE, MISSING, Node, SECRET},
    schema::mirror_enum,
};

const PRESETS: [&str; 7] = ["stripe", "github", "gitlab", "shopify", "slack", "standard-webhooks", "svix"];
const SECRET_PREFIX: &str = "whsec_";
/// The specification asks for 24 bytes, but its libraries accept shorter keys, and the provider chooses the key.
const MIN_STANDARD_KEY_BYTES: usize = 16;

#[derive(Clone, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(with = "VerifySection", extend("type" = ["string", "object"]))]
pub(super) enum Verify {
    Preset(String),
    Table(VerifySection),
}

#[derive(Clone, Deserialize, JsonSchema)]
pub(super) struct VerifySection {
    /// Header with one or more signatures, separated by spaces, commas or semicolons.
    #[schemars(example = &"X-Slack-Signature")]
    header: Option<String>,
    /// Instead of `header`: the location of the secret itself, as `header:NAME`, `query:NAME`, `form:NAME`,
    /// `json:/POINTER` or `parent:/POINTER`. It is not stored.
    #[schemars(example = &"header:Authorization")]
    token: Option<String>,
    /// Hash function of the HMAC.
    #[schemars(extend("default" = "sha256"))]
    algorithm: AlgorithmName,
    /// Encoding of a signature. A token is decoded only if this is set.
    #[schemars(extend("default" = "hex"))]
    encoding: EncodingName,
    /// Text before each signature, or before the token. Default: none.
    #[schemars(example = &"v0=")]
    prefix: Option<String>,
    /// Header with the time of signing: Unix seconds or milliseconds, or RFC 3339. Default: none.
    #[schemars(example = &"X-Slack-Request-Timestamp")]
    timestamp_header: Option<String>,
    /// Text before the timestamp, if its header has several entries.
    #[schemars(example = &"t=")]
    timestamp_prefix: Option<String>,
    /// The signed bytes, with the placeholders {body}, {timestamp}, {header:NAME}, {query} and {sorted-form}.
    /// Default: "{body}".
    #[schemars(example = &"v0:{timestamp}:{body}")]
    signed_content: Option<String>,
    /// Decode the secret to get the key. Default: the secret's text is the key.
    #[schemars(example = &"base64")]
    secret_encoding: Option<EncodingName>,
}

mirror_enum!(AlgorithmName => HmacAlgorithm: Sha1, Sha256, Sha512);
mirror_enum!(EncodingName => Encoding: Hex, Base64);

#[derive(Clone, Copy)]
pub(super) enum SecretFormat {
    Text,
    Encoded(Encoding),
    Stripe,
    StandardWebhooks,
}

/// The proofs that a provider may send, with the defaults that come with them.
pub(super) struct WebhookProvider {
    pub proofs: Vec<(Proof, SecretFormat)>,
    pub preset: &'static Preset,
}

impl Verify {
    pub(super) fn resolve(self, node: &Node<'_>, tolerance: Duration) -> Option<WebhookProvider> {
        let name = match self {
            Self::Table(section) => {
                return Some(WebhookProvider {
                    proofs: vec![section.resolve(node, tolerance)?],
                    preset: &presets::CUSTOM,
                });
            }
            Self::Preset(name) => name,
        };
        let text = |section: VerifySection| (section, SecretFormat::Text);
        let shopify =
            |header: &str| text(VerifySection { encoding: EncodingName::Base64, ..VerifySection::sha256(header, "") });
        let standard_webhooks = |vendor: &str| {
            let section = VerifySection {
                encoding: EncodingName::Base64,
                timestamp_header: Some(format!("{vendor}-timestamp")),
                signed_content: Some(format!("{{header:{vendor}-id}}.{{timestamp}}.{{body}}")),
                ..VerifySection::sha256(&format!("{vendor}-signature"), "v1,")
            };
            (section, SecretFormat::StandardWebhooks)
        };
        let (preset, sections): (&'static Preset, _) = match name.as_str() {
            "stripe" => {
                let section = VerifySection {
                    timestamp_header: Some("Stripe-Signature".into()),
                    timestamp_prefix: Some("t=".into()),
                    signed_content: Some("{timestamp}.{body}".into()),
                    ..VerifySection::sha256("Stripe-Signature", "v1=")
                };
                (&presets::STRIPE, vec![(section, SecretFormat::Stripe)])
            }
            "github" => (&presets::GITHUB, vec![text(VerifySection::sha256("X-Hub-Signature-256", "sha256="))]),
            "gitlab" => {
                let token = Some("header:X-Gitlab-Token".to_owned());
                let section = VerifySection { header: None, token, ..VerifySection::sha256("", "") };
                (&presets::GITLAB, vec![text(section), standard_webhooks("webhook")])
            }
            "shopify" => (&presets::SHOPIFY, vec![shopify("X-Shopify-Hmac-Sha256"), shopify("Shopify-Hmac-Sha256")]),
            "slack" => {
                let section = VerifySection {
                    timestamp_header: Some("X-Slack-Request-Timestamp".into()),
                    signed_content: Some("v0:{timestamp}:{body}".into()),
                    ..VerifySection::sha256("X-Slack-Signature", "v0=")
                };
                (&presets::SLACK, vec![text(section)])
            }
            "standard-webhooks" => (&presets::STANDARD_WEBHOOKS, vec![standard_webhooks("webhook")]),
            "svix" => (&presets::SVIX, vec![standard_webhooks("svix")]),
            unknown => {
                let fix = format!("use one of {}, or a table with `header` or `token`", PRESETS.join(", "));
                node.check_reference(unknown, &PRESETS, &format!("there is no signature scheme {unknown:?}"), &fix);
                return None;
            }
        };
        let resolve =
            |(section, format): (VerifySection, SecretFormat)| Some((section.resolve(node, tolerance)?.0, format));
        Some(WebhookProvider { proofs: sections.into_iter().map(resolve).collect::<Option<_>>()?, preset })
    }
}

pub(super) fn parse_token_location(text: &str) -> Result<Selector, String> {
    // The error does not quote the text, which may be the token itself.
    match text.parse() {
        Ok(
            selector @ (Selector::Header(_)
            | Selector::Query(_)
            | Selector::Form(_)
            | Selector::Json(_)
            | Selector::Parent(_)),
        ) => Ok(selector),
        _ => Err("expected the token's location, such as \"header:NAME\", \"query:NAME\", \"form:NAME\" or \
                  \"json:/POINTER\"; the token itself belongs in `secret`"
            .to_owned()),
    }
}

impl VerifySection {
    fn sha256(header: &str, prefix: &str) -> Self {
        Self {
            header: Some(header.to_owned()),
            token: None,
            algorithm: AlgorithmName::Sha256,
            encoding: EncodingName::Hex,
            prefix: Some(prefix.to_owned()),
            timestamp_header: None,
            timestamp_prefix: None,
            signed_content: None,
            secret_encoding: None,
        }
    }

    fn resolve(self, node: &Node<'_>, tolerance: Duration) -> Option<(Proof, SecretFormat)> {
        let secret_format = self.secret_encoding.map_or(SecretFormat::Text, |name| SecretFormat::Encoded(name.into()));
        let proof = match (self.token.clone(), self.header.clone()) {
            (Some(location), _) => Proof::Token(self.resolve_token(node, &location)?),
            (None, Some(header)) => Proof::Signature(self.resolve_scheme(node, &header, tolerance)?),
            (None, None) => {
                let fix = "`header` for a signature, for instance header = \"X-Signature\", or `token`";
                node.report(MISSING, format!("{} needs {fix}", node.label));
                return None;
            }
        };
        Some((proof, secret_format))
    }

    fn resolve_token(self, node: &Node<'_>, location: &str) -> Option<TokenSource> {
        let of_signatures = ["header", "algorithm", "timestamp_header", "timestamp_prefix", "signed_content"];
        node.forbid(&of_signatures, |key| format!("`{key}` describes a signature; remove it or `token`"));
        Some(TokenSource {
            selector: node.get("token").check(BAD_VALUE, parse_token_location(location))?,
            prefix: self.prefix.unwrap_or_default(),
            encoding: node.has("encoding").then(|| self.encoding.into()),
        })
    }

    fn resolve_scheme(self, node: &Node<'_>, header: &str, tolerance: Duration) -> Option<Scheme> {
        let content = self.signed_content.as_deref().unwrap_or("{body}").parse::<SignedContent>();
        let content = node.get("signed_content").check(BAD_VALUE, content)?;
        let timestamp = match self.timestamp_header {
            Some(name) => Some(TimestampSource {
                header: node.get("timestamp_header").check(BAD_VALUE, header_name(&name))?,
                prefix: self.timestamp_prefix.unwrap_or_default(),
                tolerance,
            }),
            None => {
                node.forbid(&["timestamp_prefix"], |key| format!("`{key}` requires `timestamp_header`"));
                None
            }
        };
        match (&timestamp, content.has_timestamp()) {
            (Some(_), false) => node.reject(
                "timestamp_header",
                "a timestamp that is not signed prevents no replay; add {timestamp} to `signed_content`, or remove \
                 `timestamp_header`",
            ),
            (None, true) => node.reject("signed_content", "{timestamp} requires `timestamp_header`"),
            _ => {}
        }
        Some(Scheme {
            header: node.get("header").check(BAD_VALUE, header_name(header))?,
            prefix: self.prefix.unwrap_or_default(),
            algorithm: self.algorithm.into(),
            encoding: self.encoding.into(),
            timestamp,
            content,
        })
    }
}

impl WebhookProvider {
    pub(super) fn has_timestamp(&self) -> bool {
        self.proofs.iter().any(|(proof, _)| matches!(proof, Proof::Signature(scheme) if scheme.timestamp.is_some()))
    }

    pub(super) fn token_locations(&self) -> impl Iterator<Item = &Selector> {
        self.proofs.iter().filter_map(|(proof, _)| match proof {
            Proof::Token(source) => Some(&source.selector),
            Proof::Signature(_) => None,
        })
    }

    /// Each secret must suit the first proof. It is also a key of every other proof whose format it has.
    pub(super) fn verifiers(&self, node: &Node<'_>, secrets: &[String]) -> Vec<Verifier> {
        let verifier = |(index, (proof, format)): (usize, &(Proof, SecretFormat))| {
            let parse = |secret: &String| match index {
                0 => node.check(SECRET, format.parse(secret)),
                _ => format.parse(secret).ok(),
            };
            Verifier { proof: proof.clone(), keys: secrets.iter().filter_map(parse).collect() }
        };
        self.proofs.iter().enumerate().map(verifier).collect()
    }
}

impl SecretFormat {
    /// The error does not quote the secret.
    fn parse(self, secret: &str) -> Result<SigningKey, String> {
        let trimmed = secret.trim();
        if trimmed.is_empty() {
            return Err("the secret is empty, so anyone could sign a request".to_owned());
        }
        let key = match self {
            SecretFormat::Text => Ok(secret.trim_end_matches(['\r', '\n']).into()),
            SecretFormat::Encoded(encoding) => encoding
                .decode(trimmed)
                .filter(|key| !key.is_empty())
                .ok_or_else(|| "the secret is not in its `secret_encoding`".to_owned()),
            SecretFormat::Stripe => match trimmed.strip_prefix(SECRET_PREFIX) {
                Some(rest) if !rest.is_empty() && !rest.contains(char::is_whitespace) => Ok(trimmed.into()),
                _ => Err(format!("expected the endpoint's signing secret, which starts with {SECRET_PREFIX}")),
            },
            SecretFormat::StandardWebhooks => Encoding::Base64
                .decode(trimmed.strip_prefix(SECRET_PREFIX).unwrap_or(trimmed))
                .filter(|key| key.len() >= MIN_STANDARD_KEY_BYTES)
                .ok_or_else(|| {
                    format!("expected {SECRET_PREFIX} and at least {MIN_STANDARD_KEY_BYTES} bytes in base64")
                }),
        };
        key.map(SigningKey)
    }
}
