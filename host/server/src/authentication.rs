//! Identifies the caller of a request by its bearer token, and applies that token's rate limit.

use std::sync::Arc;

use axum::{
    http::{HeaderMap, header},
    response::{IntoResponse as _, Response},
};

use crate::{
    access::Access,
    limit::Limits,
    oidc::{self, Provider, Refused},
    problem::{FORBIDDEN, Problem, UNAUTHORIZED, too_many},
    tokens::{APP_PREFIX, PREFIX, TokenStore, Tokens},
};

pub(crate) struct Authenticator {
    tokens: Arc<TokenStore>,
    provider: Option<Provider>,
    limits: Limits,
}

impl Authenticator {
    pub(crate) fn new(tokens: Arc<TokenStore>, provider: Option<Provider>) -> Self {
        Self { tokens, provider, limits: Limits::default() }
    }

    pub(crate) fn tokens(&self) -> &Arc<Tokens> {
        self.tokens.local()
    }

    /// The error is the response that refuses the request.
    pub(crate) async fn authenticate(&self, headers: &HeaderMap) -> Result<Access, Box<Response>> {
        let access = match self.identify(bearer_token(headers)).await {
            Ok(access) => access,
            Err(problem) => {
                return Err(Box::new(match self.limits.unknown() {
                    Err(wait) => too_many(wait, "too many failed authentication attempts"),
                    Ok(()) => problem.into_response(),
                }));
            }
        };
        // The holder of the host's own token can stop the host, so limiting it would protect nothing.
        if let Some(rate) = access.rate.filter(|_| !access.is_host_token())
            && let Err(wait) = self.limits.token(&access.name, rate)
        {
            let detail = format!("the token {:?} makes more than {rate} requests a second", access.name);
            return Err(Box::new(too_many(wait, &detail)));
        }
        Ok(access)
    }

    /// Tries Sprag's own tokens first, so that they work without the identity provider.
    async fn identify(&self, token: Option<&str>) -> Result<Access, Problem> {
        let Some(token) = token else {
            let detail = "send the header `Authorization: Bearer TOKEN`; the host's own token is in .sprag/host.json, \
                and `sprag token create` creates more";
            return Err(Problem::new(UNAUTHORIZED, detail));
        };
        // Applications are too frequent for a query each. Polling removes a revoked token from this host's copy.
        if token.starts_with(APP_PREFIX)
            && let Some(access) = self.tokens.local().authenticate(token)
        {
            return Ok(access);
        }
        // Another host may have created or revoked this token. The host's own token and JWTs lack the prefix.
        let refreshed = if token.starts_with(PREFIX) { self.tokens.refresh().await } else { Ok(()) };
        if let Some(access) = self.tokens.local().authenticate(token) {
            return Ok(access);
        }
        refreshed?;
        match &self.provider {
            Some(provider) if oidc::is_one(token) => {
                provider.whose(token, sprag_clock::now()).await.map_err(|refused| match refused {
                    Refused::Token(text) => Problem::new(UNAUTHORIZED, text),
                    Refused::Role(text) => Problem::new(FORBIDDEN, text),
                    Refused::Unavailable(text) => sprag_api::Error::Unavailable(text).into(),
                })
            }
            _ => Err(Problem::new(UNAUTHORIZED, "the token is unknown, has expired or was revoked")),
        }
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
