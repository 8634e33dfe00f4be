//! Routes that replay recorded attempts.

use axum::{
    Extension, Json,
    extract::{Request, State},
};
use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::{
    EventFilter,
    replay::{EventReplay, ReplayRequest},
    view::Listing,
};
use sprag_core::ids::{EndpointName, EventType};

use super::{Asked, By, Input, Ops, listings::page};
use crate::{
    MAX_COMPONENT,
    access::{Access, Role},
    api::{Api, Nothing, Place},
    idempotency::Unkept,
    problem::{BAD_REQUEST, Problem},
};

type Replays = Result<(Extension<Unkept>, Json<Listing<EventReplay>>), Problem>;

pub(super) fn add(api: Api) -> Api {
    let says = "Replay recorded attempts on the deployed version, committing nothing";
    let on_deployed = Place { path: "/replay", id: "replayEvents", says, role: Role::Operator };
    // An uploaded component reads unmasked data and can re-encode it, so no mask can restrict its author.
    let says = "Replay recorded attempts on an uploaded component, committing nothing";
    let on_upload = Place { path: "/replay/component", id: "replayOnComponent", says, role: Role::Owner };
    api.post::<Nothing, ReplaySelection, Listing<EventReplay>, _, _>(on_deployed, deployed)
        .upload::<ReplaySelection, Listing<EventReplay>, _, _>(on_upload, "application/octet-stream", uploaded)
}

/// One event, or the most recently changed events that match the filters.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplaySelection {
    /// Event id or message id.
    event: Option<String>,
    endpoint: Option<EndpointName>,
    /// The key of a failure group.
    group: Option<String>,
    #[serde(rename = "type")]
    event_type: Option<EventType>,
    /// Read the current state instead of the recorded values, as a resubmission would.
    #[serde(default)]
    current_state: bool,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

impl ReplaySelection {
    fn into_request(self, access: &Access) -> Result<ReplayRequest, Problem> {
        let Self { event, endpoint, group, event_type, current_state, after, limit } = self;
        if event.is_some() && (group.is_some() || event_type.is_some() || after.is_some()) {
            return Err(Problem::new(BAD_REQUEST, "`event` cannot be combined with `group`, `type` or `after`"));
        }
        let filter = EventFilter { endpoint: access.only(endpoint)?, group, event_type, ..EventFilter::default() };
        Ok(ReplayRequest { event, filter, page: page(after, limit)?, component: None, current_state })
    }
}

async fn deployed(State(shared): Ops, by: By, Input(selection): Input<ReplaySelection>) -> Replays {
    let request = selection.into_request(&by.access)?;
    Ok((Extension(Unkept), Json(shared.operations.replay(request, &by.caller).await?)))
}

async fn uploaded(State(shared): Ops, by: By, Asked(selection): Asked<ReplaySelection>, upload: Request) -> Replays {
    by.access.unlimited("component uploads")?;
    let mut request = selection.into_request(&by.access)?;
    let (parts, content) = upload.into_parts();
    request.component = Some(crate::body::read(&parts.headers, content, MAX_COMPONENT).await?);
    Ok((Extension(Unkept), Json(shared.operations.replay(request, &by.caller).await?)))
}
