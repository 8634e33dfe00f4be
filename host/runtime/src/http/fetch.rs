//! The host's part of JavaScript's `fetch`. Each hop of a redirect is a request like any other: it needs a grant,
//! counts towards the limits, and is recorded.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{
    exchanges::empty_part,
    hops::{FetchRequest, Hop},
    import::Outcome,
    pending::PendingResponse,
};
use crate::{
    bindings::sprag::handler::http::{self as wit, BodyType, FetchPart, HttpError, Part},
    run_state::RunState,
    suspension::Suspension,
};

impl RunState {
    pub(super) async fn start_fetch(
        &mut self,
        id: u32,
        request: wit::FetchRequest,
        timeout: u32,
    ) -> wasmtime::Result<FetchPart> {
        let pending = match self.dispatch_first_hop(id, request).await? {
            Ok(pending) => pending,
            Err(error) => return Ok(failed_part(id, error)),
        };
        if timeout == 0 {
            self.exchanges().start(id, pending);
            return Ok(to_fetch_part(empty_part(id)));
        }
        let timeout = Duration::from_millis(timeout.into());
        let part = Suspension::of(self).until(self.exchanges().start_and_wait(id, pending, timeout)).await;
        self.continue_fetch(part.unwrap_or_else(|| empty_part(id))).await
    }

    /// Starts the next hop if the part has the head of a redirect.
    pub(super) async fn continue_fetch(&mut self, part: Part) -> wasmtime::Result<FetchPart> {
        let id = part.id;
        let run = self.calls().run.as_mut().filter(|_| part.head.is_some() || part.is_last);
        let (Some(mut hop), Some(head)) = (run.and_then(|run| run.hops.remove(&id)), &part.head) else {
            return Ok(to_fetch_part(part));
        };
        let Ok(next) = hop.next.try_recv() else {
            if !hop.is_head_request && !matches!(head.status, 101 | 204 | 205 | 304) {
                return Ok(to_fetch_part(part));
            }
            self.exchanges().cancel(id);
            let part = Part { head: part.head, is_last: true, ..empty_part(id) };
            return Ok(FetchPart { has_body: false, ..to_fetch_part(part) });
        };
        self.exchanges().cancel(id);
        let next = match next {
            Ok(next) => next,
            Err(error) => return Ok(failed_part(id, error)),
        };
        let redirected_to = Some(next.url.as_str().to_owned());
        self.begin_request(&next.method).await?;
        let part = match self.dispatch_hop(id, next) {
            Ok(pending) => {
                self.exchanges().start(id, pending);
                to_fetch_part(empty_part(id))
            }
            Err(error) => failed_part(id, error),
        };
        Ok(FetchPart { redirected_to, ..part })
    }

    async fn dispatch_first_hop(&mut self, id: u32, request: wit::FetchRequest) -> Outcome<PendingResponse> {
        let checked = FetchRequest::new(&request);
        if checked.is_ok()
            && request.body_type != BodyType::Absent
            && let Err(error) = wit::Host::stage_body(self, request.body).await?
        {
            return Ok(Err(error));
        }
        // The staged pieces of an invalid request must not become part of the next one.
        let body = self.calls().run.as_mut().and_then(|run| run.upload.finish(None));
        let mut request = match checked {
            Ok(request) => request,
            Err(error) => return Ok(Err(error)),
        };
        request.body = body;
        self.begin_request(&request.method).await?;
        Ok(self.dispatch_hop(id, request))
    }

    fn dispatch_hop(&mut self, id: u32, request: FetchRequest) -> Result<PendingResponse, HttpError> {
        let pending = self.calls().dispatch_whole(request.head(), request.body.clone())?;
        let (sender, next) = oneshot::channel();
        let run = self.calls().run.as_mut().expect("only a run's requests are admitted");
        run.hops.insert(id, Hop { is_head_request: request.method == "HEAD", next });
        // This frees the body's share of the upload budget with the response, even if the handler is staging another.
        Ok(Box::new(async move {
            let (response, worker) = Box::into_pin(pending).await?;
            if let Some(next) = request.redirect(&response) {
                // This fails only if the handler has cancelled the request.
                _ = sender.send(next);
            }
            Ok((response, worker))
        }))
    }
}

fn to_fetch_part(part: Part) -> FetchPart {
    FetchPart { part, redirected_to: None, has_body: true }
}

fn failed_part(id: u32, error: HttpError) -> FetchPart {
    to_fetch_part(Part { is_last: true, error: Some(error), ..empty_part(id) })
}
