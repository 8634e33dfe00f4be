//! Routes that list and trigger recurring schedules.

use axum::{Extension, Json, extract::State};
use sprag_api::{
    schedules::{Schedule, ScheduleTrigger, TriggerSchedule},
    view::Listing,
};

use super::{Answer, By, Input, Named, Ops};
use crate::{
    access::{Access, Role},
    api::{Api, Nothing, Place},
};

pub(super) fn add(api: Api) -> Api {
    let says = "Send a recurring schedule's message now, without affecting its regular times";
    let route = Place { path: "/schedules/{name}/trigger", id: "triggerSchedule", says, role: Role::Operator };
    let summary = "List recurring schedules with their last and next times";
    api.get::<Nothing, Listing<Schedule>, _, _>("/schedules", "schedules", summary, list)
        .post::<Nothing, TriggerSchedule, ScheduleTrigger, _, _>(route, trigger)
}

async fn list(State(shared): Ops, Extension(access): Extension<Access>) -> Answer<Listing<Schedule>> {
    Ok(Json(shared.operations.schedules(access.only(None)?.as_ref()).await?))
}

async fn trigger(
    State(shared): Ops,
    Named(name): Named<String>,
    by: By,
    Input(request): Input<TriggerSchedule>,
) -> Answer<ScheduleTrigger> {
    shared.entity_of(&by.access, &shared.operations.schedule_entity(&name)?).await?;
    Ok(Json(shared.operations.trigger_schedule(&name, request, &by.caller).await?))
}
