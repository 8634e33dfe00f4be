//! Routes for one session, and for workflows. Ids are not in the path, where clients would normalise `.` and `..`.

use axum::{
    Extension, Json,
    http::Method,
    response::{IntoResponse, Response},
};
use sprag_api::{
    GetSession, Viewer,
    view::{
        FailingWorkflows, Listing, SessionDetail, WorkflowActionResult, WorkflowCounts, WorkflowDetail, WorkflowLine,
    },
    workflows::{CancelWorkflows, GetWorkflow, RetryWorkflows, SignalWorkflows, WorkflowAction, WorkflowFilter},
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, QueryParams, invalid_body},
    idempotency::NotSaved,
    problem::Problem,
    route,
};

use super::paging::ListQuery;
use crate::context::{ConsoleRoute, Context, JsonResult, finish};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    let signal = |context, JsonBody(request): JsonBody<SignalWorkflows>| act(context, WorkflowAction::Signal(request));
    let cancel = |context, JsonBody(request): JsonBody<CancelWorkflows>| act(context, WorkflowAction::Cancel(request));
    let retry = |context, JsonBody(request): JsonBody<RetryWorkflows>| act(context, WorkflowAction::Retry(request));
    vec![
        route(Method::GET, "/sessions/detail", Role::Reader, session)
            .doc("getSession", "Get what a session waits for, with its events, workflows, state and linked sessions"),
        route(Method::GET, "/workflows", Role::Reader, list).doc("listWorkflows", "List workflows"),
        route(Method::GET, "/workflows/counts", Role::Reader, count)
            .doc("countWorkflows", "Count workflows by type, status and open operation"),
        route(Method::GET, "/workflows/failing", Role::Reader, count_failing)
            .doc("countFailingWorkflows", "Count the workflows whose step keeps failing, per endpoint"),
        route(Method::GET, "/workflows/detail", Role::Reader, show)
            .doc("getWorkflow", "Get a workflow with its timeline"),
        route(Method::POST, "/workflows/signal", Role::Operator, signal)
            .doc("signalWorkflows", "Send a signal to the matching workflows, or preview that")
            .returns::<WorkflowActionResult>(),
        route(Method::POST, "/workflows/cancel", Role::Operator, cancel)
            .doc("cancelWorkflows", "Cancel the matching workflows, or preview that")
            .returns::<WorkflowActionResult>(),
        route(Method::POST, "/workflows/retry", Role::Operator, retry)
            .doc(
                "retryWorkflows",
                "Retry the matching workflows that have failed or have a failed step, or preview that",
            )
            .returns::<WorkflowActionResult>(),
    ]
}

fn viewer(context: &Context) -> Viewer {
    Viewer {
        endpoint: context.access.endpoint.clone(),
        sees_values: context.sees_values(),
        sees_unmasked_errors: !context.masks_errors(),
    }
}

/// Limits a filter to the endpoint and the names that the caller may see.
fn restrict(context: &Context, filter: &mut WorkflowFilter) -> Result<(), Problem> {
    filter.endpoint = context.access.scope_endpoint(filter.endpoint.take())?;
    filter.masks_names = context.masks_errors();
    Ok(())
}

async fn session(context: Context, QueryParams(request): QueryParams<GetSession>) -> JsonResult<SessionDetail> {
    let viewer = Viewer { endpoint: context.access.scope_endpoint(request.endpoint)?, ..viewer(&context) };
    Ok(Json(context.operations.session_details.session(&request.session, &viewer).await?))
}

async fn list(context: Context, mut query: ListQuery<WorkflowFilter>) -> JsonResult<Listing<WorkflowLine>> {
    restrict(&context, &mut query.filter)?;
    Ok(Json(context.operations.workflows.workflows(query.filter, query.page, &viewer(&context)).await?))
}

async fn count(context: Context, QueryParams(mut filter): QueryParams<WorkflowFilter>) -> JsonResult<WorkflowCounts> {
    restrict(&context, &mut filter)?;
    Ok(Json(context.operations.workflows.count_workflows(filter).await?))
}

async fn count_failing(context: Context) -> JsonResult<Listing<FailingWorkflows>> {
    let mut counts = context.operations.workflows.failing_workflows().await?;
    counts.retain(|count| context.access.can_see(Some(&count.endpoint)));
    Ok(Json(Listing::whole(counts)))
}

async fn show(context: Context, QueryParams(mut request): QueryParams<GetWorkflow>) -> JsonResult<WorkflowDetail> {
    request.endpoint = context.access.scope_endpoint(request.endpoint)?;
    Ok(Json(context.operations.workflows.workflow(request, &viewer(&context)).await?))
}

async fn act(context: Context, mut action: WorkflowAction) -> Result<Response, Problem> {
    let filter = &mut action.selection_mut().filter;
    // An empty digest is a prefix of every version, as when a script's variable is not set.
    let digest = filter.digest.clone().filter(|digest| !digest.is_empty());
    if (WorkflowFilter { digest, ..filter.clone() }) == WorkflowFilter::default() {
        return Err(invalid_body("the filter needs at least one condition, such as a session or a type"));
    }
    restrict(&context, filter)?;
    let result =
        finish(async move { context.operations.workflows.act_on_workflows(action, &context.caller).await }).await?;
    Ok(if result.applied { result.into_response() } else { (Extension(NotSaved), result).into_response() })
}
