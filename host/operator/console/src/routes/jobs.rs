//! Stored jobs and their progress.

use axum::{Json, http::Method};
use sprag_api::{
    jobs::{FORGET, Job, JobFilter, JobQuery},
    view::Listing,
};
use sprag_server::{
    access::Role,
    extract::{PathParams, QueryParams},
    route,
};

use super::paging::ListQuery;
use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/jobs", Role::Reader, list).doc("listJobs", "List unfinished and recent jobs"),
        route(Method::GET, "/jobs/{id}", Role::Reader, job).doc("getJob", "Get a job's progress or result"),
    ]
}

async fn list(context: Context, ListQuery { mut filter, page }: ListQuery<JobFilter>) -> JsonResult<Listing<Job>> {
    filter.endpoint = context.access.scope_endpoint(filter.endpoint)?;
    Ok(Json(context.operations.jobs.jobs(filter, page).await?))
}

async fn job(
    context: Context,
    PathParams(id): PathParams<String>,
    QueryParams(query): QueryParams<JobQuery>,
) -> JsonResult<Job> {
    let job = context.operations.jobs.job(&id, query).await?;
    if job.endpoint.is_none() {
        context.access.require_unrestricted("jobs of all endpoints")?;
    }
    context.access.scope_endpoint(job.endpoint.clone())?;
    if query.result && job.kind == FORGET {
        context.access.require_role(Role::Owner)?;
    }
    Ok(Json(job))
}
