//! Routes that retire and restore handlers.

use axum::{Json, extract::State};
use sprag_api::{Reason, view::Done};
use sprag_core::ids::HandlerName;

use super::{Answer, By, Input, Named, Ops};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
};

pub(super) fn add(api: Api) -> Api {
    let route = |path, id, says| Place { path, id, says, role: Role::Operator };
    api.post::<Nothing, Reason, Done, _, _>(
        route("/handlers/{name}/retire", "retireHandler", "Stop serving a handler and waiting for its file"),
        set_retired::<true>,
    )
    .post::<Nothing, Reason, Done, _, _>(
        route("/handlers/{name}/restore", "restoreHandler", "Load a retired handler again"),
        set_retired::<false>,
    )
}

async fn set_retired<const RETIRED: bool>(
    State(shared): Ops,
    Named(name): Named<HandlerName>,
    by: By,
    Input(input): Input<Reason>,
) -> Answer<Done> {
    by.access.unlimited("a handler, which can serve several endpoints")?;
    Ok(Json(shared.operations.set_handler_retired(&name, RETIRED, &by.because(input.reason)).await?))
}
