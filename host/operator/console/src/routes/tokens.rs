//! What only owners do: tokens and one-time links, made, listed and revoked; backups.

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    extract::State,
    http::Method,
    response::{IntoResponse, Response},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_api::{
    Caller, HandlerFilter,
    view::{BackupDone, Done, Listing},
};
use sprag_core::ids::{EndpointName, EntityName, HandlerName};
use sprag_server::{
    access::Role,
    extract::{JsonBody, PathParams},
    idempotency::{KeyPolicy, NotSaved},
    limit::MAX_RATE,
    problem::{BAD_REQUEST, NO_SUCH_PLACE, Problem, TAKEN, UNAUTHORIZED, too_many},
    route,
    tokens::{Grant, NewToken, Revoked, TokenError, TokenLine, Tokens},
};

use crate::{
    context::{ConsoleRoute, ConsoleState, Context, JsonResult},
    link::sign_in_url,
};

/// Longest life that can be asked for: a hundred years.
const LONGEST: u64 = 100 * 366 * 24 * 60 * 60;

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        // A reader does not learn who else has a key.
        route(Method::GET, "/tokens", Role::Owner, list).doc("listTokens", "List tokens without their secret values"),
        route(Method::POST, "/tokens", Role::Owner, create)
            .doc("createToken", "Create a token; its value is returned only once"),
        route(Method::DELETE, "/tokens/{name}", Role::Owner, revoke).doc("revokeToken", "Revoke a token immediately"),
        route(Method::POST, "/links", Role::Owner, link)
            // Sign-in links must work during a database outage.
            .key_policy(KeyPolicy::SaveLocally)
            .doc("createLink", "Create a one-time console sign-in link for the caller"),
        route(Method::POST, "/session/end", Role::Reader, sign_out)
            .key_policy(KeyPolicy::SaveLocally)
            .doc("signOut", "End the caller's session if it is that of a sign-in link"),
        route(Method::POST, "/backup", Role::Owner, backup)
            .doc("backup", "Back up the embedded database to a file on the host"),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BackupInput {
    /// Absolute path on the host's machine. The file must not exist.
    file: String,
}

async fn backup(context: Context, JsonBody(input): JsonBody<BackupInput>) -> JsonResult<BackupDone> {
    context.access.require_unrestricted("backups")?;
    Ok(Json(context.operations.storage.backup(&input.file, &context.caller).await?))
}

async fn list(context: Context) -> JsonResult<Listing<TokenLine>> {
    context.access.require_unrestricted("tokens")?;
    context.tokens.refresh().await?;
    Ok(Json(Listing::whole(context.tokens.local().list())))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TokenInput {
    name: String,
    role: Role,
    /// Restrict the token to this endpoint.
    endpoint: Option<EndpointName>,
    /// Lifetime in seconds. Default: until revoked.
    expires_in_s: Option<u64>,
    /// The queues and topics that the token can use. Required for the `app` role, and invalid for the others.
    entities: Option<Vec<EntityName>>,
    /// The service handler that the token's workers connect to. Required for the `service` role, and invalid for the
    /// others.
    handler: Option<HandlerName>,
    /// Requests per second. Default: unlimited for the `app` and `service` roles, otherwise 200.
    #[schemars(range(min = 1, max = MAX_RATE))]
    rate: Option<u32>,
}

/// Validates the requested permissions.
async fn grant(console: &ConsoleState, input: &TokenInput) -> Result<Grant, Problem> {
    let invalid = |detail: &str| Problem::new(BAD_REQUEST, detail);
    let mut entities = input.entities.clone().unwrap_or_default();
    entities.sort();
    entities.dedup();
    match (input.role == Role::App, entities.is_empty()) {
        (true, _) if input.endpoint.is_some() => {
            return Err(invalid("the role app is restricted by entity, not by endpoint; name its queue or topic"));
        }
        (true, true) => return Err(invalid("the role app needs at least one queue or topic in `entities`")),
        (false, false) => return Err(invalid("only the role app can be restricted to entities")),
        _ => {}
    }
    if input.role == Role::Deployer && input.endpoint.is_some() {
        return Err(invalid(
            "the role deployer cannot be restricted to an endpoint, because a handler can serve several",
        ));
    }
    match (input.role == Role::Service, &input.handler) {
        (true, _) if input.endpoint.is_some() => {
            return Err(invalid("the role service is restricted by handler, not by endpoint"));
        }
        (true, None) => return Err(invalid("the role service needs a `handler`")),
        (true, Some(handler)) => check_service(console, handler).await?,
        (false, Some(_)) => return Err(invalid("only the role service can be restricted to a handler")),
        (false, None) => {}
    }
    if let Some(rate) = input.rate.filter(|rate| !(1..=MAX_RATE).contains(rate)) {
        return Err(invalid(&format!("`rate` must be 1 to {MAX_RATE} requests per second, not {rate}")));
    }
    for entity in &entities {
        console.operations.entities.check_entity(entity).await.map_err(|error| match error {
            sprag_api::Error::NotFound(detail) => invalid(&detail),
            error => error.into(),
        })?;
    }
    Ok(Grant {
        role: input.role,
        endpoint: input.endpoint.clone(),
        entities,
        handler: input.handler.clone(),
        rate: input.rate.and_then(NonZeroU32::new),
    })
}

async fn check_service(console: &ConsoleState, name: &HandlerName) -> Result<(), Problem> {
    let handlers = console.operations.handlers.handlers(HandlerFilter { endpoint: None, event_type: None }).await?;
    if handlers.items.iter().any(|handler| handler.name == *name && handler.service.is_some()) {
        return Ok(());
    }
    let detail = format!("there is no service {name:?}; declare it with `service = true` in [handler.{name}]");
    Err(Problem::new(BAD_REQUEST, detail))
}

async fn create(
    context: Context,
    JsonBody(input): JsonBody<TokenInput>,
) -> Result<(Extension<NotSaved>, Json<NewToken>), Problem> {
    context.access.scope_endpoint(input.endpoint.clone())?;
    let lasts = match input.expires_in_s {
        Some(seconds) if !(1..=LONGEST).contains(&seconds) => {
            return Err(Problem::new(BAD_REQUEST, format!("`expires_in_s` must be 1 to {LONGEST}, not {seconds}")));
        }
        seconds => seconds.map(Duration::from_secs),
    };
    if let Some(endpoint) = &input.endpoint
        && context.operations.sources.endpoint_source(endpoint).is_none()
    {
        return Err(Problem::new(BAD_REQUEST, format!("there is no endpoint {endpoint:?}")));
    }
    context.access.require_unrestricted("tokens")?;
    let grant = grant(&context, &input).await?;
    let create = |tokens: &Tokens| tokens.create(&input.name, grant.clone(), lasts, &context.caller.name);
    let (token, line) = context.tokens.update(create).await?.map_err(|error| match error {
        TokenError::Exists(_) => Problem::new(TAKEN, error.to_string()),
        TokenError::Name(_) | TokenError::Full => Problem::new(BAD_REQUEST, error.to_string()),
        TokenError::Write(..) => unwritten(&error),
    })?;
    let audit_error = noted(&context, "token-create", &line.name).await;
    Ok((Extension(NotSaved), Json(NewToken { token, line, audit_error })))
}

async fn revoke(context: Context, PathParams(name): PathParams<String>) -> JsonResult<Revoked> {
    context.access.require_unrestricted("tokens")?;
    let revoked = context.tokens.update(|tokens| tokens.revoke(&name)).await?;
    let Some(made) = revoked.map_err(|error| unwritten(&error))? else {
        return Err(Problem::new(NO_SUCH_PLACE, format!("there is no token {name:?}")));
    };
    // Application tokens are authenticated from this host's copy.
    if let Err(error) = context.tokens.refresh().await {
        tracing::warn!(%error, name, "this host may accept the revoked token until it can read the database again");
    }
    Ok(Json(Revoked { count: 1, made, audit_error: noted(&context, "token-revoke", &name).await }))
}

fn unwritten(error: &TokenError) -> Problem {
    tracing::error!(%error, "cannot save tokens; the change was not applied");
    sprag_api::Error::Unavailable(error.to_string()).into()
}

/// Why it is not in the audit trail, when it is not.
async fn noted(context: &Context, verb: &str, name: &str) -> Option<String> {
    let error = context.operations.audit.note(verb, name, &context.caller).await.err()?;
    tracing::error!(verb, name, by = %context.caller.name, %error, "the action succeeded but its audit entry could not be written");
    Some(error.to_string())
}

/// How long somebody who comes to look waits for the audit line.
const AUDIT_WAIT: Duration = Duration::from_secs(1);

/// As [`noted`], for the way in: who wants to see why a store does not answer must not wait for that store. Late is not lost.
async fn noted_meanwhile(context: Context, verb: &'static str, link: String) -> Option<String> {
    let written = tokio::spawn(async move { noted(&context, verb, &link).await });
    tokio::time::timeout(AUDIT_WAIT, written).await.ok()?.ok()?
}

/// A link that signs a browser in, once, within ten minutes.
#[derive(Serialize, JsonSchema)]
struct Link {
    url: String,
    /// Why the audit entry could not be written; null on success.
    audit_error: Option<String>,
}

async fn link(context: Context) -> (Extension<NotSaved>, Json<Link>) {
    let (ticket, name) = context.tokens.ticket(&context.access).await;
    let url = sign_in_url(context.address, &ticket);
    let audit_error = noted_meanwhile(context, "link-create", name).await;
    (Extension(NotSaved), Json(Link { url, audit_error }))
}

/// A token that was pasted into the console stays valid, because other callers may use it too.
async fn sign_out(context: Context) -> Result<(Extension<NotSaved>, Json<Done>), Problem> {
    let mut done = Done { count: 0, audit_error: None };
    if let Some(link) = context.access.link.clone() {
        context.tokens.sign_out(&link).await?;
        done = Done { count: 1, audit_error: noted_meanwhile(context, "link-end", link).await };
    }
    Ok((Extension(NotSaved), Json(done)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Ticket {
    ticket: String,
}

#[derive(Serialize)]
struct SignedIn {
    token: String,
    audit_error: Option<String>,
}

/// Exchanges what a one-time link carried for a token. The caller has no token yet, so all attempts share one limit.
pub(super) async fn exchange(
    State(console): State<Arc<ConsoleState>>,
    JsonBody(input): JsonBody<Ticket, 4_096>,
) -> Result<Response, Problem> {
    if let Err(wait) = console.sign_ins.check() {
        return Ok(too_many(wait, "too many failed authentication attempts"));
    }
    let Some((token, access)) = console.tokens.exchange(&input.ticket).await? else {
        let detail =
            "the link is used or expired, or its token is no longer valid; create a new link with `sprag console`";
        return Err(Problem::new(UNAUTHORIZED, detail));
    };
    let name = access.link.clone().unwrap_or_default();
    let caller = Caller { name: access.name.clone(), ..Caller::default() };
    let audit_error = noted_meanwhile(Context { state: console, access, caller }, "link-use", name).await;
    Ok(Json(SignedIn { token, audit_error }).into_response())
}
