//! The route that reports what has become of accepted actions.

use axum::{Extension, Json, http::Method};
use sprag_api::{
    Page,
    outcomes::{ActionOutcome, OutcomeQuery},
    view::Listing,
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, invalid_body},
    idempotency::NotSaved,
    problem::Problem,
    route,
};

use crate::context::{ConsoleRoute, Context};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::POST, "/outcomes", Role::Reader, outcomes)
            .doc("getOutcomes", "Get what has become of accepted actions, in the order of their receipts"),
    ]
}

async fn outcomes(
    context: Context,
    JsonBody(query): JsonBody<OutcomeQuery>,
) -> Result<(Extension<NotSaved>, Json<Listing<ActionOutcome>>), Problem> {
    if query.receipts.len() > Page::MAX as usize {
        return Err(invalid_body(format!("send at most {} receipts at a time", Page::MAX)));
    }
    let mut items = Vec::new();
    for receipt in &query.receipts {
        for endpoint in receipt.workflow.iter().map(|workflow| &workflow.endpoint).chain(&receipt.endpoint) {
            context.access.scope_endpoint(Some(endpoint.clone()))?;
        }
        let outcome = context.operations.outcomes.outcome(receipt).await?;
        context.access.scope_endpoint(Some(outcome.endpoint.clone()))?;
        items.push(outcome);
    }
    Ok((Extension(NotSaved), Json(Listing::whole(items))))
}
