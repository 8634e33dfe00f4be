//! `verify` of an ingress: the providers' presets, and the table for any other HMAC.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_console::ingress::{Algorithm, Encoding, Key, Scheme, SignedContent, TimestampSource, header_name};

use crate::config::{
    document::{BAD_VALUE, Node},
    schema::mirror_enum,
};

const PRESETS: [&str; 4] = ["stripe", "github", "standard-webhooks", "svix"];
const SECRET_PREFIX: &str = "whsec_";
/// The specification asks for 24 bytes, but its libraries accept shorter keys, and the provider chooses the key.
const MIN_STANDARD_KEY_BYTES: usize = 16;

#[derive(Clone, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(with = "HmacSection", extend("type" = ["string", "object"]))]
pub(super) enum Verify {
    Preset(String),
    Hmac(HmacSection),
}

#[derive(Clone, Deserialize, JsonSchema)]
pub(super) struct HmacSection {
    /// Header with one or more signatures, separated by spaces, commas or semicolons.
    #[schemars(example = &"X-Slack-Signature")]
    header: String,
    /// Hash function of the HMAC.
    #[schemars(extend("default" = "sha256"))]
    algorithm: AlgorithmName,
    /// Encoding of a signature.
    #[schemars(extend("default" = "hex"))]
    encoding: EncodingName,
    /// Text before each signature. Default: none.
    #[schemars(example = &"v0=")]
    prefix: Option<String>,
    /// Header with the time of signing: Unix seconds or milliseconds, or RFC 3339. Default: none.
    #[schemars(example = &"X-Slack-Request-Timestamp")]
    timestamp_header: Option<String>,
    /// Text before the timestamp, if its header has several entries.
    #[schemars(example = &"t=")]
    timestamp_prefix: Option<String>,
    /// The signed bytes, with the placeholders {body}, {timestamp} and {header:NAME}. Default: "{body}".
    #[schemars(example = &"v0:{timestamp}:{body}")]
    signed_content: Option<String>,
    /// Decode the secret to get the key. Default: the secret's text is the key.
    #[schemars(example = &"base64")]
    secret_encoding: Option<EncodingName>,
}

mirror_enum!(AlgorithmName => Algorithm: Sha1, Sha256, Sha512);
mirror_enum!(EncodingName => Encoding: Hex, Base64);

#[derive(Clone, Copy)]
enum SecretFormat {
    Text,
    Encoded(Encoding),
    Stripe,
    StandardWebhooks,
}

/// A signature scheme, with the defaults that come with it.
pub(super) struct Provider {
    pub scheme: Scheme,
    pub type_from: &'static [&'static str],
    pub id_from: &'static [&'static str],
    pub test_type: Option<&'static str>,
    secret_format: SecretFormat,
}

impl Verify {
    pub(super) fn resolve(self, node: &Node<'_>, tolerance: Duration) -> Option<Provider> {
        let preset = match self {
            Self::Hmac(section) => return section.resolve(node, tolerance),
            Self::Preset(name) => name,
        };
        let standard_webhooks = |vendor: &str, id_from| {
            let section = HmacSection {
                encoding: EncodingName::Base64,
                timestamp_header: Some(format!("{vendor}-timestamp")),
                signed_content: Some(format!("{{header:{vendor}-id}}.{{timestamp}}.{{body}}")),
                ..HmacSection::sha256(&format!("{vendor}-signature"), "v1,")
            };
            let secret_format = SecretFormat::StandardWebhooks;
            Some(Provider { type_from: &["json:/type"], id_from, secret_format, ..section.resolve(node, tolerance)? })
        };
        match preset.as_str() {
            "stripe" => {
                let section = HmacSection {
                    timestamp_header: Some("Stripe-Signature".into()),
                    timestamp_prefix: Some("t=".into()),
                    signed_content: Some("{timestamp}.{body}".into()),
                    ..HmacSection::sha256("Stripe-Signature", "v1=")
                };
                Some(Provider {
                    type_from: &["json:/type"],
                    id_from: &["json:/id"],
                    secret_format: SecretFormat::Stripe,
                    ..section.resolve(node, tolerance)?
                })
            }
            "github" => Some(Provider {
                type_from: &["text:{header:X-GitHub-Event}.{json:/action}", "header:X-GitHub-Event"],
                id_from: &["header:X-GitHub-Delivery"],
                test_type: Some("ping"),
                ..HmacSection::sha256("X-Hub-Signature-256", "sha256=").resolve(node, tolerance)?
            }),
            "standard-webhooks" => standard_webhooks("webhook", &["header:webhook-id"]),
            "svix" => standard_webhooks("svix", &["header:svix-id"]),
            unknown => {
                let fix = format!("use one of {}, or a table with `header`", PRESETS.join(", "));
                node.check_reference(unknown, &PRESETS, &format!("there is no signature scheme {unknown:?}"), &fix);
                None
            }
        }
    }
}

impl HmacSection {
    fn sha256(header: &str, prefix: &str) -> Self {
        Self {
            header: header.to_owned(),
            algorithm: AlgorithmName::Sha256,
            encoding: EncodingName::Hex,
            prefix: Some(prefix.to_owned()),
            timestamp_header: None,
            timestamp_prefix: None,
            signed_content: None,
            secret_encoding: None,
        }
    }

    fn resolve(self, node: &Node<'_>, tolerance: Duration) -> Option<Provider> {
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
        let scheme = Scheme {
            header: node.get("header").check(BAD_VALUE, header_name(&self.header))?,
            prefix: self.prefix.unwrap_or_default(),
            algorithm: self.algorithm.into(),
            encoding: self.encoding.into(),
            timestamp,
            content,
        };
        let secret_format = self.secret_encoding.map_or(SecretFormat::Text, |name| SecretFormat::Encoded(name.into()));
        Some(Provider { scheme, type_from: &[], id_from: &[], test_type: None, secret_format })
    }
}

impl Provider {
    /// The error does not quote the secret.
    pub(super) fn parse_secret(&self, secret: &str) -> Result<Key, String> {
        let trimmed = secret.trim();
        if trimmed.is_empty() {
            return Err("the secret is empty, so anyone could sign a request".to_owned());
        }
        let key = match self.secret_format {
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
        key.map(Key)
    }
}
