//! Who an identity provider says somebody is (OpenID Connect): its tokens count as the host's own do, with the role that their claims make.
//!
//! A token is taken when the issuer's key has signed it, for this audience, and its time is now; `keys` knows the issuer's keys, `jwt` checks with them.
//! Nothing here redirects a browser or holds a secret: callers bring a token that they have got from the issuer themselves.
//!
//! *Invariant:* a token that is not right in every point is nobody's; what it says of itself (its algorithm, its key's address) is never followed.

mod error;
mod jwt;
mod keys;

use std::{num::NonZeroU32, path::PathBuf, time::Duration};

use serde_json::{Map, Value};
use sprag_core::{
    ids::{EndpointName, EntityName},
    time::Timestamp,
};

use crate::access::{Access, Origin, Role};
pub use error::KeyFetchError;
pub(crate) use error::Refused;
use jwt::Token;
use keys::Keys;

/// What is trusted, and what its claims mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// As its tokens and its discovery document have it, to the letter.
    pub issuer: String,
    /// One of them has to be among a token's.
    pub audience: Vec<String>,
    /// The claim that actions are audited under.
    pub name_claim: String,
    /// The claim that has the roles; dots lead into it.
    pub role_claim: String,
    /// Which values of it make which role. A token gets the permissions of all roles that it matches.
    pub roles: Vec<(Role, Vec<String>)>,
    /// Applied to tokens that have none of `roles`.
    pub applications: Vec<Application>,
    /// The claim that has the only endpoint its holder may see, or `*`.
    pub endpoint_claim: Option<String>,
    /// How far the issuer's clock may be from this machine's.
    pub clock_skew: Duration,
    /// Files (PEM) with authorities to trust beside the machine's own.
    pub authorities: Vec<PathBuf>,
}

/// Grants the app role to tokens whose role claim has one of `values`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    pub values: Vec<String>,
    pub entities: Vec<EntityName>,
    /// Requests per second. `None` is unlimited.
    pub rate: Option<NonZeroU32>,
}

/// Longest token that is looked at.
const LONGEST: usize = 16 << 10;
const LONGEST_NAME: usize = 256;

pub struct Provider {
    settings: Settings,
    keys: Keys,
}

/// Whether this can be a provider's token at all: the host's own have no dots.
pub(crate) fn is_one(token: &str) -> bool {
    token.bytes().filter(|byte| *byte == b'.').count() == 2
}

impl Provider {
    pub fn new(settings: Settings) -> Result<Self, KeyFetchError> {
        let keys = Keys::new(&settings.issuer, &settings.authorities)?;
        Ok(Self { settings, keys })
    }

    /// Asks the issuer for its keys, and says how many there are.
    pub async fn look(&self) -> Result<usize, KeyFetchError> {
        self.keys.ask().await
    }

    pub(crate) async fn whose(&self, token: &str, now: Timestamp) -> Result<Access, Refused> {
        if token.len() > LONGEST {
            return Err(Refused::Token(format!("the token exceeds {} KiB", LONGEST >> 10)));
        }
        let token = Token::read(token).ok_or_else(|| Refused::Token("the token is not a signed JWT".to_owned()))?;
        // The key says which algorithms it is for, and the token's is one of them.
        let key = self.keys.find(token.key.as_deref(), token.algorithm).await?;
        let claims = token.claims(&key).ok_or("has an invalid signature").and_then(|claims| {
            self.check(&claims, now)?;
            Ok(claims)
        });
        let claims = claims.map_err(|why| Refused::Token(format!("the identity provider's token {why}")))?;
        self.access(&claims)
    }

    /// Whether it is this issuer's, for this audience, and valid now. What has to be there and is not, or is something else, is wrong.
    fn check(&self, claims: &Map<String, Value>, now: Timestamp) -> Result<(), &'static str> {
        match claims.get("iss").and_then(Value::as_str) {
            None => return Err("has no valid `iss`"),
            Some(issuer) if issuer != self.settings.issuer => return Err("is from another issuer"),
            Some(_) => {}
        }
        let audience: Vec<&str> = match claims.get("aud") {
            Some(Value::String(one)) => vec![one],
            Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
            _ => return Err("has no valid `aud`"),
        };
        if !audience.iter().any(|of| self.settings.audience.iter().any(|ours| ours == of)) {
            return Err("is for another audience");
        }
        match self.end(claims) {
            None => return Err("has no valid `exp`"),
            Some(end) if end <= now => return Err("has expired"),
            Some(_) => {}
        }
        let (now, skew) = (now.0 as f64 / 1_000.0, self.settings.clock_skew.as_secs_f64());
        match claims.get("nbf").map(Value::as_f64) {
            Some(None) => Err("has no valid `nbf`"),
            Some(Some(begin)) if begin - skew > now => {
                Err("is not valid yet; the clocks differ more than `clock_skew` of [oidc]")
            }
            _ => Ok(()),
        }
    }

    /// When a token counts no more, whatever the clocks.
    fn end(&self, claims: &Map<String, Value>) -> Option<Timestamp> {
        let seconds = claims.get("exp").and_then(Value::as_f64)?;
        Some(Timestamp((seconds * 1_000.0) as i64).after(self.settings.clock_skew))
    }

    fn access(&self, claims: &Map<String, Value>) -> Result<Access, Refused> {
        let name = claim(claims, &self.settings.name_claim).and_then(Value::as_str).unwrap_or_default();
        // It stands before the sender's own keys and in the audit trail.
        if name.is_empty() || name.len() > LONGEST_NAME || name.contains(|c: char| c.is_whitespace() || c.is_control())
        {
            let text = format!(
                "the token's claim `{}` must be a name of 1 to {LONGEST_NAME} bytes without spaces; check \
             `name_claim` in [oidc]",
                self.settings.name_claim
            );
            return Err(Refused::Role(text));
        }
        // No token of the host's own can be called so.
        let name = format!("oidc:{name}");
        let held = texts(claim(claims, &self.settings.role_claim));
        let holds = |values: &[String]| values.iter().any(|value| held.contains(&&**value));
        let roles = self.settings.roles.iter().filter(|(_, values)| holds(values)).map(|(role, _)| *role);
        let roles = Vec::from_iter(roles);
        let highest = [Role::Owner, Role::Operator, Role::Deployer, Role::Reader];
        let highest = highest.into_iter().find(|role| roles.contains(role));
        let applications =
            Vec::from_iter(self.settings.applications.iter().filter(|it| highest.is_none() && holds(&it.values)));
        let Some(role) = highest.or((!applications.is_empty()).then_some(Role::App)) else {
            let text = format!(
                "{name} has no role here: no value of the token's claim `{}` is listed in [oidc]",
                self.settings.role_claim
            );
            return Err(Refused::Role(text));
        };
        let endpoint = match self.settings.endpoint_claim.as_ref().filter(|_| role != Role::App) {
            None => None,
            Some(of) => match claim(claims, of).and_then(one_text) {
                Some("*") => None,
                Some(endpoint) if !endpoint.is_empty() => Some(EndpointName::from(endpoint)),
                _ => {
                    let text = format!("{name}: the token's claim `{of}` has to name one endpoint, or `*` for all");
                    return Err(Refused::Role(text));
                }
            },
        };
        Ok(Access {
            name,
            role,
            endpoint,
            expires_at: self.end(claims).map(Into::into),
            link: None,
            origin: Origin::Provider,
            second_role: roles.into_iter().find(|other| !role.includes(*other)),
            entities: applications.iter().flat_map(|it| it.entities.iter().cloned()).collect(),
            handler: None,
            rate: applications.iter().filter_map(|it| it.rate).min().or(role.default_rate()),
        })
    }
}

/// A claim by its name, which may have dots itself (`https://example.com/roles`), or by the way to it (`realm_access.roles`).
fn claim<'c>(claims: &'c Map<String, Value>, name: &str) -> Option<&'c Value> {
    claims.get(name).or_else(|| {
        let mut parts = name.split('.');
        let first = claims.get(parts.next()?)?;
        parts.try_fold(first, |within, part| within.get(part))
    })
}

fn one_text(claim: &Value) -> Option<&str> {
    match claim {
        Value::Array(items) if items.len() == 1 => items[0].as_str(),
        other => other.as_str(),
    }
}

/// A list of texts, or one that may have several with spaces between, as `scope` has them.
fn texts(claim: Option<&Value>) -> Vec<&str> {
    match claim {
        Some(Value::String(text)) => std::iter::once(text.as_str()).chain(text.split_whitespace()).collect(),
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
