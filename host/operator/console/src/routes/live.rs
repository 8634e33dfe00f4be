//! Streams live events as server-sent events.
//!
//! A slow client never delays processing: it gets a count of the events that it has missed. An idle stream gets a
//! comment every 15 seconds, which keeps proxies from closing it. The server's gate ends the stream with its token.

use std::{sync::Arc, time::Duration};

use axum::{
    http::Method,
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use serde_json::json;
use sprag_api::{Live, Scope, mask::errors::ErrorMasks, view::LiveEvent};
use sprag_core::ids::EndpointName;
use sprag_server::{Shutdown, access::Role, extract::QueryParams, problem::Problem, route, success};

use crate::{
    context::{ConsoleRoute, Context},
    masking::mask_live_event,
};

const KEPT_ALIVE: Duration = Duration::from_secs(15);

pub(crate) fn routes() -> Vec<ConsoleRoute> {
    let live =
        route(Method::GET, "/live", Role::Reader, live).doc("live", "Stream LiveEvent objects as server-sent events");
    vec![live.responses(|schemas, _| {
        // Adds the schema of the events to the document.
        let _ = schemas.subschema_for::<LiveEvent>();
        json!({ "200": success(json!({ "type": "string" }), "text/event-stream") })
    })]
}

async fn live(context: Context, QueryParams(asked): QueryParams<Scope>) -> Result<Response, Problem> {
    let only = context.access.scope_endpoint(asked.endpoint)?;
    let live = context.operations.monitoring.live();
    let shutdown = context.shutdown.clone();
    let masks = context.masks_errors().then(|| Arc::clone(&context.operations.error_masks));
    let stream = Stream { live, only, shutdown, masks };
    let events = futures_util::stream::unfold(stream, |mut stream| async move {
        let mut event = stream.next().await?;
        if let Some(masks) = stream.masks.clone() {
            mask_live_event(&*masks, &mut event).await;
        }
        Some((Event::default().json_data(&event), stream))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(KEPT_ALIVE)).into_response())
}

struct Stream {
    live: Box<dyn Live>,
    only: Option<EndpointName>,
    shutdown: Shutdown,
    /// Set if the caller sees errors masked.
    masks: Option<Arc<dyn ErrorMasks + Send + Sync>>,
}

impl Stream {
    /// `None` when the host stops.
    async fn next(&mut self) -> Option<LiveEvent> {
        loop {
            let event = tokio::select! {
                event = self.live.next() => event?,
                () = self.shutdown.wait() => return None,
            };
            // Missed events can belong to any endpoint.
            if self.only.is_none() || event.kind == "missed" || event.endpoint == self.only {
                return Some(event);
            }
        }
    }
}
