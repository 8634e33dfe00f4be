//! Routes that list and trigger recurring schedules.

use axum::{Json, http::Method};
use sprag_api::{
    schedules::{Schedule, ScheduleTrigger, TriggerSchedule},
    view::Listing,
};

use super::{Answer, Context, Input, Named};
use crate::{
    access::Role,
    api::{Route, route},
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::GET, "/schedules", Role::Reader, list)
            .doc("schedules", "List recurring schedules with their last and next times"),
        route(Method::POST, "/schedules/{name}/trigger", Role::Operator, trigger)
            .doc("triggerSchedule", "Send a recurring schedule's message now, without affecting its regular times"),
    ]
}

async fn list(context: Context) -> Answer<Listing<Schedule>> {
    let mut schedules = context.operations.schedules(context.access.only(None)?.as_ref()).await?;
    let mut events = Vec::new();
    for schedule in &mut schedules.items {
        events.extend(schedule.last.iter_mut().chain(&mut schedule.last_trigger).flat_map(|run| &mut run.events));
    }
    context.mask_events(events).await?;
    Ok(Json(schedules))
}

async fn trigger(
    context: Context,
    Named(name): Named<String>,
    Input(request): Input<TriggerSchedule>,
) -> Answer<ScheduleTrigger> {
    context.entity_of(&context.operations.schedule_entity(&name)?)?;
    Ok(Json(context.operations.trigger_schedule(&name, request, &context.caller).await?))
}
