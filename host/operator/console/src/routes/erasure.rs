//! Erasing sessions.

use axum::{Extension, Json, http::Method};
use sprag_api::{
    erasure::{Forget, ForgetReport},
    jobs::JobName,
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, QueryParams},
    idempotency::NotSaved,
    problem::Problem,
    route,
};

use crate::context::{ConsoleRoute, Context};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::POST, "/forget", Role::Owner, forget)
            .doc("forgetSessions", "Erase the data of sessions, or list what would be erased"),
    ]
}

/// The report names the sessions, so it is not saved. Repeating the request is harmless.
async fn forget(
    mut context: Context,
    QueryParams(job): QueryParams<JobName>,
    JsonBody(request): JsonBody<Forget>,
) -> Result<(Extension<NotSaved>, Json<ForgetReport>), Problem> {
    context.access.require_unrestricted("the erasure of sessions")?;
    context.caller.job = job.into_id()?;
    let report = context.operations.erasure.forget(request, &context.caller).await?;
    Ok((Extension(NotSaved), Json(report)))
}
