//! Erasing sessions.

use axum::{Extension, Json, http::Method};
use sprag_api::erasure::{Forget, ForgetReport};

use super::{Context, Input};
use crate::{
    access::Role,
    api::{Route, route},
    idempotency::{self, Unkept},
    problem::Problem,
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/forget", Role::Owner, forget)
            .doc("forgetSessions", "Erase the data of sessions, or list what would be erased"),
    ]
}

/// The report names the sessions, so it is not saved. Repeating the request is harmless.
async fn forget(
    context: Context,
    Input(request): Input<Forget>,
) -> Result<(Extension<Unkept>, Json<ForgetReport>), Problem> {
    context.access.unlimited("the erasure of sessions")?;
    let mut report = context.operations.forget(request, &context.caller).await?;
    report.counts.saved_responses = idempotency::erase_responses(&context, &report.sessions, report.erased).await?;
    Ok((Extension(Unkept), Json(report)))
}
