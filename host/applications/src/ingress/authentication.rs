//! Decides whether a request comes from the provider: by its signature, or by a token that it carries.

use sprag_core::time::Timestamp;
use subtle::ConstantTimeEq as _;

use super::{
    batch::Split,
    delivery::{Delivery, Event},
    selector::Selector,
    signature::{Encoding, Rejection, Scheme, SigningKey},
};

#[derive(Debug, Clone)]
pub enum Proof {
    Signature(Scheme),
    Token(TokenSource),
}

/// Where a request carries the secret itself.
#[derive(Debug, Clone)]
pub struct TokenSource {
    pub selector: Selector,
    pub prefix: String,
    /// `None`: the token is the secret's text.
    pub encoding: Option<Encoding>,
}

#[derive(Debug, Clone)]
pub struct Verifier {
    pub proof: Proof,
    /// A proof made with any of these is valid.
    pub keys: Vec<SigningKey>,
}

/// The scheme and the key of a valid signature.
pub(super) type Signer<'a> = (&'a Scheme, &'a SigningKey);

/// Accepts a request that satisfies one of the verifiers. The rejection is that of the last one that it attempts.
pub(super) fn authenticate<'v>(
    verifiers: &'v [Verifier],
    delivery: &Delivery<'_>,
    split: &Split,
    now: Timestamp,
) -> Result<Option<Signer<'v>>, Rejection> {
    let mut rejection = None;
    for verifier in verifiers {
        let result = match &verifier.proof {
            Proof::Signature(scheme) => scheme.verify(&verifier.keys, delivery, now).map(|key| Some((scheme, key))),
            Proof::Token(source) => source.verify_all(&verifier.keys, delivery, split).map(|()| None),
        };
        match result {
            Ok(signer) => return Ok(signer),
            Err(cause) if rejection.is_none() || verifier.proof.is_attempted(delivery) => rejection = Some(cause),
            Err(_) => {}
        }
    }
    Err(rejection.unwrap_or_else(|| Rejection::Signature("the ingress has no `verify`".to_owned())))
}

impl Proof {
    fn is_attempted(&self, delivery: &Delivery<'_>) -> bool {
        match self {
            Self::Signature(scheme) => delivery.headers.contains_key(&scheme.header),
            Self::Token(source) => delivery.whole().scalar(&source.selector).is_some(),
        }
    }
}

impl TokenSource {
    /// A token in the JSON must be in each event of a batch, or one valid event would vouch for the others.
    fn verify_all(&self, keys: &[SigningKey], delivery: &Delivery<'_>, split: &Split) -> Result<(), Rejection> {
        let events = match self.selector {
            Selector::Json(_) => split.events(delivery).map_err(|error| Rejection::Signature(error.to_string()))?,
            _ => Vec::new(),
        };
        if events.is_empty() {
            return self.verify(keys, &delivery.whole());
        }
        events.iter().try_for_each(|event| self.verify(keys, event))
    }

    pub(super) fn verify(&self, keys: &[SigningKey], event: &Event<'_>) -> Result<(), Rejection> {
        let location = match &self.selector {
            Selector::Header(name) => format!("the header {name}"),
            Selector::Query(name) => format!("the query parameter {name}"),
            Selector::Form(name) => format!("the form field {name}"),
            other => format!("the member {}", other.pointer().cloned().unwrap_or_default()),
        };
        let value = event.scalar(&self.selector);
        let value = value.ok_or_else(|| Rejection::Signature(format!("{location} is missing")))?;
        let token = value.strip_prefix(&self.prefix).and_then(|text| match self.encoding {
            Some(encoding) => encoding.decode(text),
            None => Some(text.as_bytes().to_vec()),
        });
        if token.is_some_and(|token| keys.iter().any(|key| key.0.as_slice().ct_eq(&token).into())) {
            return Ok(());
        }
        Err(Rejection::Signature(format!("the token in {location} does not match; check the secret")))
    }
}
