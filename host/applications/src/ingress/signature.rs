//! HMAC signature schemes. Each provider's preset is a [`Scheme`], like a configured one.

use std::{borrow::Cow, collections::BTreeSet, fmt, str::FromStr, time::Duration};

use axum::http::{HeaderMap, HeaderName};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::hmac;
use sprag_api::view::base64_decode;
use sprag_core::time::Timestamp;
use subtle::ConstantTimeEq as _;

use super::{delivery::Delivery, error::SettingError, selector::header_name, template};

/// A larger Unix time is in milliseconds: in seconds it would be after the year 5000.
const MAX_UNIX_SECONDS: i64 = 100_000_000_000;

#[derive(Debug, Clone, Copy)]
pub enum HmacAlgorithm {
    Sha1,
    Sha256,
    Sha512,
}

#[derive(Debug, Clone, Copy)]
pub enum Encoding {
    Hex,
    Base64,
}

impl Encoding {
    fn encode(self, bytes: &[u8]) -> String {
        match self {
            Self::Base64 => STANDARD.encode(bytes),
            Self::Hex => data_encoding::HEXLOWER.encode(bytes),
        }
    }

    pub fn decode(self, text: &str) -> Option<Vec<u8>> {
        match self {
            Self::Base64 => base64_decode(text),
            Self::Hex => {
                let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
                text.as_bytes().chunks(2).map(|pair| Some(digit(&pair[0])? << 4 | digit(pair.get(1)?)?)).collect()
            }
        }
    }
}

#[derive(Clone)]
pub struct SigningKey(pub Vec<u8>);

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// The bytes that a provider signs, such as `{timestamp}.{body}`.
#[derive(Debug, Clone)]
pub struct SignedContent(Vec<SignedPart>);

#[derive(Debug, Clone, PartialEq)]
enum SignedPart {
    Literal(String),
    Body,
    /// The names and values of a form, sorted and without separators.
    SortedForm,
    /// The query with its `?`, if the URL has one.
    Query,
    Timestamp,
    Header(HeaderName),
}

impl FromStr for SignedContent {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        let parts = template::parse(text, SignedPart::Literal, |name| match (name, name.strip_prefix("header:")) {
            ("body", _) => Ok(SignedPart::Body),
            ("sorted-form", _) => Ok(SignedPart::SortedForm),
            ("query", _) => Ok(SignedPart::Query),
            ("timestamp", _) => Ok(SignedPart::Timestamp),
            (_, Some(name)) => header_name(name).map(SignedPart::Header),
            _ => Err(SettingError::UnknownPlaceholder { name: name.to_owned() }),
        })?;
        if !parts.contains(&SignedPart::Body) && !parts.contains(&SignedPart::SortedForm) {
            return Err(SettingError::UnsignedBody);
        }
        Ok(Self(parts))
    }
}

impl SignedContent {
    pub fn has_timestamp(&self) -> bool {
        self.0.contains(&SignedPart::Timestamp)
    }
}

#[derive(Debug, Clone)]
pub struct TimestampSource {
    pub header: HeaderName,
    /// Selects one entry of the header. Empty: the whole value.
    pub prefix: String,
    pub tolerance: Duration,
}

#[derive(Debug, Clone)]
pub struct Scheme {
    pub header: HeaderName,
    pub prefix: String,
    pub algorithm: HmacAlgorithm,
    pub encoding: Encoding,
    pub timestamp: Option<TimestampSource>,
    pub content: SignedContent,
}

/// The texts are logged and returned to unauthenticated clients, so they quote neither secrets nor the request.
pub(super) enum Rejection {
    Signature(String),
    /// The signature is valid, which points to a replay or a wrong clock.
    Timestamp(String),
}

impl Scheme {
    /// Returns the key that has signed the request.
    pub(super) fn verify<'k>(
        &self,
        keys: &'k [SigningKey],
        delivery: &Delivery<'_>,
        now: Timestamp,
    ) -> Result<&'k SigningKey, Rejection> {
        let headers = delivery.headers;
        let signatures = self.read_signatures(headers)?;
        let timestamp = self.timestamp.as_ref().map(|source| source.read(headers)).transpose()?.unwrap_or_default();
        let content = self.content.0.iter().map(|part| match part {
            SignedPart::Literal(text) => Ok(Cow::Borrowed(text.as_bytes())),
            SignedPart::Body => Ok(Cow::Borrowed(&delivery.body[..])),
            SignedPart::SortedForm => sorted_form(delivery).map(Cow::Owned),
            SignedPart::Query => {
                Ok(Cow::Owned(delivery.query.map(|query| format!("?{query}")).unwrap_or_default().into_bytes()))
            }
            SignedPart::Timestamp => Ok(Cow::Borrowed(timestamp.as_bytes())),
            SignedPart::Header(name) => {
                headers.get(name).map(|value| Cow::Borrowed(value.as_bytes())).ok_or_else(|| missing_header(name))
            }
        });
        let content = content.collect::<Result<Vec<Cow<'_, [u8]>>, _>>()?;
        // One HMAC per key, however many signatures the request lists.
        let is_signed_with = |key: &&SigningKey| {
            let expected = self.sign(key, &content);
            signatures.iter().any(|signature| signature.as_slice().ct_eq(expected.as_ref()).into())
        };
        let Some(key) = keys.iter().find(is_signed_with) else {
            return Err(Rejection::Signature(format!(
                "no signature in the header {} matches; check the secret, and that no proxy changes the body",
                self.header
            )));
        };
        if let Some(source) = &self.timestamp {
            source.check(timestamp, now)?;
        }
        Ok(key)
    }

    /// The encoded HMAC of `text`, with which a handshake proves that the host has the key.
    pub(super) fn sign_text(&self, key: &SigningKey, text: &str) -> String {
        self.encoding.encode(self.sign(key, &[Cow::Borrowed(text.as_bytes())]).as_ref())
    }

    fn read_signatures(&self, headers: &HeaderMap) -> Result<Vec<Vec<u8>>, Rejection> {
        let Self { header, prefix, encoding, .. } = self;
        let signatures: Vec<_> = entries(headers, header, prefix).filter_map(|text| encoding.decode(text)).collect();
        if !signatures.is_empty() {
            return Ok(signatures);
        }
        if !headers.contains_key(header) {
            return Err(missing_header(header));
        }
        let encoding = if matches!(encoding, Encoding::Hex) { "HEX" } else { "BASE64" };
        Err(Rejection::Signature(format!("the header {header} has no signature of the form {prefix}{encoding}")))
    }

    fn sign(&self, key: &SigningKey, content: &[Cow<'_, [u8]>]) -> hmac::Tag {
        let algorithm = match self.algorithm {
            HmacAlgorithm::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            HmacAlgorithm::Sha256 => hmac::HMAC_SHA256,
            HmacAlgorithm::Sha512 => hmac::HMAC_SHA512,
        };
        let mut context = hmac::Context::with_key(&hmac::Key::new(algorithm, &key.0));
        content.iter().for_each(|part| context.update(part));
        context.sign()
    }
}

impl TimestampSource {
    fn read<'a>(&'a self, headers: &'a HeaderMap) -> Result<&'a str, Rejection> {
        let Self { header, prefix, .. } = self;
        let value = headers.get(header).ok_or_else(|| missing_header(header))?;
        let text = if prefix.is_empty() { value.to_str().ok() } else { entries(headers, header, prefix).next() };
        text.ok_or_else(|| Rejection::Signature(format!("the header {header} has no timestamp")))
    }

    fn check(&self, text: &str, now: Timestamp) -> Result<(), Rejection> {
        let signed_at = match text.parse::<i64>() {
            Ok(seconds @ ..=MAX_UNIX_SECONDS) => seconds.saturating_mul(1_000),
            Ok(milliseconds) => milliseconds,
            Err(_) => text.parse::<jiff::Timestamp>().map(jiff::Timestamp::as_millisecond).map_err(|_| {
                Rejection::Timestamp(format!(
                    "the timestamp in the header {} is neither a Unix time nor an RFC 3339 time",
                    self.header
                ))
            })?,
        };
        let offset = Duration::from_millis(now.0.abs_diff(signed_at));
        if offset <= self.tolerance {
            return Ok(());
        }
        let direction = if signed_at < now.0 { "past" } else { "future" };
        Err(Rejection::Timestamp(format!(
            "the signed timestamp is {} s in the {direction}, and `tolerance` is {} s; check the host's clock",
            offset.as_secs(),
            self.tolerance.as_secs()
        )))
    }
}

/// The values that follow `prefix` in a list. Providers separate entries by a space, comma or semicolon, but a prefix
/// may contain one of these too, as in `v1,AAAA v1,BBBB`.
fn entries<'a>(headers: &'a HeaderMap, name: &HeaderName, prefix: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    const SEPARATORS: [char; 3] = [' ', ',', ';'];
    let is_separator = move |character: char| SEPARATORS.contains(&character) && !prefix.contains(character);
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines
        .flat_map(move |line| line.split(is_separator))
        .filter_map(move |entry| entry.trim_matches(SEPARATORS).strip_prefix(prefix))
        .filter(|value| !value.is_empty())
}

/// As Twilio signs a form. Any other body is refused, because the signature would not cover it.
fn sorted_form(delivery: &Delivery<'_>) -> Result<Vec<u8>, Rejection> {
    let form = delivery.form().ok_or_else(|| Rejection::Signature("the body is not a form".to_owned()))?;
    let fields: BTreeSet<(Vec<u8>, Vec<u8>)> = form.fields().collect();
    Ok(fields.into_iter().flat_map(|(name, value)| [name, value]).flatten().collect())
}

fn missing_header(name: &HeaderName) -> Rejection {
    Rejection::Signature(format!("the header {name} is missing"))
}
