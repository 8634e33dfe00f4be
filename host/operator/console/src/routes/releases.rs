//! Routes that deploy, roll back and promote handlers, and that report on their versions.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    Json,
    body::HttpBody as _,
    extract::{Query, Request},
    http::{Method, Uri},
};
use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};
use sprag_api::releases::{Component, Deploy, HandlerHistory, Promote, Released, Rollback, ShadowReport};
use sprag_core::ids::HandlerName;
use sprag_server::{
    access::Role,
    body,
    extract::{JsonBody, PathParams},
    problem::{BAD_REQUEST, Problem, TOO_LARGE},
    route,
};

use crate::{
    context::{ConsoleRoute, Context, JsonResult, finish},
    limits::{MAX_COMPONENT, MAX_DEPLOYMENT},
};

/// A file name has at most 255 bytes, including `.wasm`.
const MAX_NAME: usize = 250;
const SHARED: &str = "the versions of a handler, which can serve several endpoints";

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::POST, "/deployments", Role::Deployer, deploy)
            .max_body(MAX_DEPLOYMENT)
            .doc("deploy", "Deploy the concatenated components in the body, or start a trial of them")
            .query::<DeploymentQuery>()
            .binary_body(),
        route(Method::POST, "/handlers/{name}/rollback", Role::Deployer, rollback)
            .doc("rollbackHandler", "End a trial, or switch to an earlier version"),
        route(Method::POST, "/handlers/{name}/promote", Role::Deployer, promote)
            .doc("promoteHandler", "Make the candidate of a trial the live version"),
        route(Method::GET, "/handlers/{name}/history", Role::Reader, history)
            .doc("getHandlerHistory", "List a handler's versions, and the version that each host serves"),
        // The examples contain state values, which readers cannot see.
        route(Method::GET, "/handlers/{name}/shadow", Role::Operator, shadow_report)
            .or_role(Role::Deployer)
            .doc("getShadowReport", "Get the differences that a shadow trial has found"),
    ]
}

/// Describes the body of a deployment.
#[derive(Deserialize, JsonSchema)]
struct Manifest {
    /// The handlers' names, comma-separated, in the order of their components in the body.
    handlers: String,
    /// The components' sizes in bytes, comma-separated. Optional for a single handler.
    sizes: Option<String>,
}

#[derive(JsonSchema)]
struct DeploymentQuery {
    #[serde(flatten)]
    manifest: Manifest,
    #[serde(flatten)]
    request: Deploy,
}

impl DeploymentQuery {
    /// `serde(flatten)` cannot read numbers and booleans from a query, so the parts are deserialised separately.
    fn parse(query: &str) -> Result<Self, Problem> {
        let mut manifest = Vec::new();
        let mut request = Vec::new();
        let decoded: Vec<(String, String)> = deserialize(query)?;
        for (pair, (name, _)) in query.split('&').filter(|pair| !pair.is_empty()).zip(decoded) {
            if name == "handlers" || name == "sizes" { &mut manifest } else { &mut request }.push(pair);
        }
        Ok(Self { manifest: deserialize(&manifest.join("&"))?, request: deserialize(&request.join("&"))? })
    }
}

fn deserialize<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let uri = Uri::try_from(format!("/?{query}")).map_err(|error| invalid(error.to_string()))?;
    Query::try_from_uri(&uri).map(|Query(value)| value).map_err(|rejection| invalid(rejection.body_text()))
}

fn invalid(detail: impl Into<String>) -> Problem {
    Problem::new(BAD_REQUEST, detail)
}

/// A validated [`Manifest`].
struct Layout {
    names: Vec<HandlerName>,
    /// `None` if the whole body is one component.
    sizes: Option<Vec<usize>>,
}

impl Layout {
    fn new(manifest: &Manifest) -> Result<Self, Problem> {
        let mut names = Vec::new();
        let mut seen = BTreeSet::new();
        for name in manifest.handlers.split(',') {
            let is_file_name = !name.starts_with('.') && !name.contains(|c: char| c == '/' || c.is_control());
            if !is_file_name || !(1..=MAX_NAME).contains(&name.len()) {
                return Err(invalid(format!(
                    "invalid handler name {name:?}; use 1 to {MAX_NAME} bytes without `/`, control characters or a \
                     leading dot"
                )));
            }
            if !seen.insert(name) {
                return Err(invalid(format!("`handlers` names {name:?} twice")));
            }
            names.push(HandlerName::from(name));
        }
        let parse =
            |size: &str| size.parse::<usize>().map_err(|_| invalid(format!("{size:?} in `sizes` is not a byte count")));
        let sizes = manifest.sizes.as_deref().map(|sizes| sizes.split(',').map(parse).collect::<Result<Vec<_>, _>>());
        let sizes = sizes.transpose()?;
        if sizes.as_ref().map_or(1, Vec::len) != names.len() {
            return Err(invalid("`sizes` must have one number for each name in `handlers`"));
        }
        Ok(Self { names, sizes })
    }

    /// Checks the components' sizes against the limits and the body's length, if that is known. Returns the most bytes
    /// to read.
    fn check(&self, length: Option<usize>) -> Result<usize, Problem> {
        let sizes = self.sizes.as_deref().unwrap_or(length.as_slice());
        if let Some((name, size)) = self.names.iter().zip(sizes).find(|(_, size)| **size > MAX_COMPONENT) {
            let detail = format!("the component {name:?} has {size} bytes; the limit is {} MiB", MAX_COMPONENT >> 20);
            return Err(Problem::new(TOO_LARGE, detail));
        }
        let total = if sizes.is_empty() { MAX_COMPONENT } else { sizes.iter().sum() };
        if total > MAX_DEPLOYMENT {
            let limit = MAX_DEPLOYMENT >> 20;
            let detail = format!("the components have {total} bytes; deploy at most {limit} MiB at a time");
            return Err(Problem::new(TOO_LARGE, detail));
        }
        match length.filter(|length| *length != total) {
            Some(length) => Err(invalid(format!("`sizes` adds up to {total} bytes, but the body has {length}"))),
            None => Ok(total),
        }
    }
}

/// Everything that can be checked before the body is read.
fn admit(context: &Context, upload: &Request) -> Result<(Layout, usize, Deploy), Problem> {
    context.access.require_unrestricted(SHARED)?;
    let DeploymentQuery { manifest, request } = DeploymentQuery::parse(upload.uri().query().unwrap_or_default())?;
    let layout = Layout::new(&manifest)?;
    let declared = upload.body().size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    let limit = layout.check(declared)?;
    Ok((layout, limit, request))
}

async fn deploy(context: Context, upload: Request) -> JsonResult<Released> {
    let (layout, limit, request) = admit(&context, &upload)?;
    let (parts, content) = upload.into_parts();
    let mut bytes = body::read(&parts, content, limit).await?;
    layout.check(Some(bytes.len()))?;
    let sizes = layout.sizes.unwrap_or_else(|| vec![bytes.len()]);
    let components = layout.names.into_iter().zip(sizes);
    let components = Vec::from_iter(components.map(|(name, size)| Component { name, bytes: bytes.split_to(size) }));
    let releases = Arc::clone(&context.releases);
    let caller = context.caller.clone();
    finish(async move { releases.deploy(components, request, &caller).await }).await
}

async fn rollback(
    context: Context,
    PathParams(name): PathParams<HandlerName>,
    JsonBody(input): JsonBody<Rollback>,
) -> JsonResult<Released> {
    context.access.require_unrestricted(SHARED)?;
    let releases = Arc::clone(&context.releases);
    let caller = context.caller.clone();
    finish(async move { releases.rollback(&name, input, &caller).await }).await
}

async fn promote(
    context: Context,
    PathParams(name): PathParams<HandlerName>,
    JsonBody(input): JsonBody<Promote>,
) -> JsonResult<Released> {
    context.access.require_unrestricted(SHARED)?;
    let releases = Arc::clone(&context.releases);
    let caller = context.caller.clone();
    finish(async move { releases.promote(&name, input, &caller).await }).await
}

async fn history(context: Context, PathParams(name): PathParams<HandlerName>) -> JsonResult<HandlerHistory> {
    context.access.require_unrestricted(SHARED)?;
    Ok(Json(context.releases.handler_history(&name).await?))
}

async fn shadow_report(context: Context, PathParams(name): PathParams<HandlerName>) -> JsonResult<ShadowReport> {
    context.access.require_unrestricted(SHARED)?;
    Ok(Json(context.releases.shadow_report(&name).await?))
}
