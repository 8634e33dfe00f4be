//! Routes that list, trigger and pause recurring schedules.

use axum::{Json, http::Method};
use sprag_api::{
    Reason,
    schedules::{Schedule, ScheduleTrigger, TriggerSchedule},
    view::{Done, Listing},
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, PathParams},
    route,
};

use super::actions::ResumeInput;
use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/schedules", Role::Reader, list)
            .doc("schedules", "List recurring schedules with their last and next times"),
        route(Method::POST, "/schedules/{name}/trigger", Role::Operator, trigger)
            .doc("triggerSchedule", "Send a recurring schedule's message now, without affecting its regular times"),
        route(Method::POST, "/schedules/{name}/pause", Role::Operator, pause)
            .doc("pauseSchedule", "Stop sending a recurring schedule's times"),
        route(Method::POST, "/schedules/{name}/resume", Role::Operator, resume)
            .doc("resumeSchedule", "Resume a paused schedule"),
    ]
}

async fn list(context: Context) -> JsonResult<Listing<Schedule>> {
    let mut schedules = context.schedules.schedules(context.access.scope_endpoint(None)?.as_ref()).await?;
    let mut events = Vec::new();
    for schedule in &mut schedules.items {
        events.extend(schedule.last.iter_mut().chain(&mut schedule.last_trigger).flat_map(|run| &mut run.events));
    }
    context.mask_events(events).await?;
    Ok(Json(schedules))
}

async fn trigger(
    context: Context,
    PathParams(name): PathParams<String>,
    JsonBody(request): JsonBody<TriggerSchedule>,
) -> JsonResult<ScheduleTrigger> {
    context.access.authorize_source(&*context.operations.sources, &context.schedules.schedule_entity(&name)?)?;
    Ok(Json(context.schedules.trigger_schedule(&name, request, &context.caller).await?))
}

async fn pause(
    context: Context,
    PathParams(name): PathParams<String>,
    JsonBody(request): JsonBody<Reason>,
) -> JsonResult<Done> {
    context.access.authorize_source(&*context.operations.sources, &context.schedules.schedule_entity(&name)?)?;
    Ok(Json(context.schedules.set_schedule_paused(&name, true, request, &context.caller).await?))
}

async fn resume(
    context: Context,
    PathParams(name): PathParams<String>,
    JsonBody(ResumeInput { reason, previewed }): JsonBody<ResumeInput>,
) -> JsonResult<Done> {
    context.access.authorize_source(&*context.operations.sources, &context.schedules.schedule_entity(&name)?)?;
    if let Some(previewed) = previewed
        && let Some(schedule) = context.schedules.schedules(None).await?.items.into_iter().find(|it| it.name == name)
        && let Some(pause) = schedule.paused.filter(|pause| Some(pause.at) != previewed.paused_at)
    {
        let text = format!("schedule {name} has changed since the preview: {} has paused it again", pause.by);
        return Err(sprag_api::Error::Conflict(text).into());
    }
    Ok(Json(context.schedules.set_schedule_paused(&name, false, Reason { reason }, &context.caller).await?))
}
