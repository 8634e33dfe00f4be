//! The arguments of handlers. Unlike axum's own extractors, they reject a request with a [`Problem`].

use std::borrow::Cow;

use axum::{
    extract::{FromRequest, FromRequestParts, Path, Query, Request},
    http::request::Parts,
};
use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};
use sprag_api::Caller;
use sprag_core::input::{json, text};

use crate::{
    access::Access,
    body::{self, MAX_REQUEST},
    documented::Documented,
    idempotency::{self, PendingKey, RequestDigest},
    problem::{BAD_REQUEST, Problem, UNAUTHORIZED},
    route::Route,
};

/// The caller that the gate has admitted.
pub struct Authenticated {
    pub access: Access,
    pub caller: Caller,
    /// Set if the response will be saved under an idempotency key.
    pub digest: Option<RequestDigest>,
    /// Only set on a route with [`idempotency::KeyPolicy::Commit`].
    pub pending_key: Option<PendingKey>,
}

impl<S: Sync> FromRequestParts<S> for Authenticated {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let access = parts.extensions.remove::<Access>();
        let access = access.ok_or_else(|| Problem::new(UNAUTHORIZED, "the request is not authenticated"))?;
        let caller = Caller {
            name: access.name.clone(),
            reason: None,
            idempotency_key: idempotency::read_key(&parts.headers)?,
            job: None,
            cancellation: parts.extensions.remove().unwrap_or_default(),
        };
        Ok(Self { access, caller, digest: parts.extensions.remove(), pending_key: parts.extensions.remove() })
    }
}

impl Documented for Authenticated {}

/// A request body of at most `LIMIT` bytes, decoded from UTF-8 or UTF-16.
pub struct TextBody<const LIMIT: usize = MAX_REQUEST>(pub String);

impl<S: Send + Sync, const LIMIT: usize> FromRequest<S> for TextBody<LIMIT> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let (parts, content) = request.into_parts();
        let bytes = body::read(&parts, content, LIMIT).await?;
        let bom = match text::decode(&bytes).map_err(invalid_body)? {
            Cow::Owned(converted) => return Ok(Self(converted)),
            Cow::Borrowed(text) => bytes.len() - text.len(),
        };
        // This reuses the buffer.
        String::from_utf8(bytes.into()).map_err(invalid_body).map(|mut text| {
            text.drain(..bom);
            Self(text)
        })
    }
}

impl Documented for TextBody {}

/// An empty body counts as `{}`.
pub fn parse_json<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, Problem> {
    json::from_str(if text.trim().is_empty() { "{}" } else { text }).map_err(invalid_body)
}

pub fn invalid_body(error: impl std::fmt::Display) -> Problem {
    Problem::new(BAD_REQUEST, format!("invalid request body: {error}"))
}

/// A JSON body of at most `LIMIT` bytes.
pub struct JsonBody<T, const LIMIT: usize = MAX_REQUEST>(pub T);

impl<S: Send + Sync, T: DeserializeOwned, const LIMIT: usize> FromRequest<S> for JsonBody<T, LIMIT> {
    type Rejection = Problem;

    async fn from_request(request: Request, service: &S) -> Result<Self, Problem> {
        parse_json(&TextBody::<LIMIT>::from_request(request, service).await?.0).map(Self)
    }
}

impl<T: JsonSchema> Documented for JsonBody<T> {
    fn document<S>(route: Route<S>) -> Route<S> {
        route.json_body::<T>()
    }
}

/// The parameters in the path.
pub struct PathParams<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, service: &S) -> Result<Self, Problem> {
        let path = Path::<T>::from_request_parts(parts, service).await;
        path.map(|Path(value)| Self(value)).map_err(|rejection| Problem::new(BAD_REQUEST, rejection.body_text()))
    }
}

impl<T> Documented for PathParams<T> {}

/// The parameters in the query.
pub struct QueryParams<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, service: &S) -> Result<Self, Problem> {
        let query = Query::<T>::from_request_parts(parts, service).await;
        query.map(|Query(value)| Self(value)).map_err(|rejection| Problem::new(BAD_REQUEST, rejection.body_text()))
    }
}

impl<T: JsonSchema> Documented for QueryParams<T> {
    fn document<S>(route: Route<S>) -> Route<S> {
        route.query::<T>()
    }
}
