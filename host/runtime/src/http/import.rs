//! The contract's `http` interface. It passes whole values, because an interpreter pays for every call and resource.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use wasmtime_wasi_http::{Error, RequestOptions};

use super::{
    Calls,
    convert::{to_error, to_head, to_request},
    exchanges::Exchanges,
    pending::PendingResponse,
};
use crate::{
    bindings::sprag::handler::http::{self as wit, HttpError},
    run_state::RunState,
    suspension::Suspension,
};

pub(super) type Outcome<T> = wasmtime::Result<Result<T, HttpError>>;

impl wit::Host for RunState {
    async fn send(&mut self, request: wit::Request) -> Outcome<wit::Response> {
        Ok(match self.dispatch_request(request).await? {
            Ok(pending) => Suspension::of(self).until(receive(pending)).await.map_err(to_error),
            Err(error) => Err(error),
        })
    }

    async fn start(&mut self, id: u32, request: wit::Request) -> Outcome<()> {
        Ok(self.dispatch_staged(request).await?.map(|pending| self.exchanges().start(id, pending)))
    }

    async fn start_and_wait(&mut self, id: u32, request: wit::Request, timeout: u32) -> Outcome<Option<wit::Part>> {
        let pending = match self.dispatch_staged(request).await? {
            Ok(pending) => pending,
            Err(error) => return Ok(Err(error)),
        };
        let timeout = Duration::from_millis(timeout.into());
        Ok(Ok(Suspension::of(self).until(self.exchanges().start_and_wait(id, pending, timeout)).await))
    }

    async fn wait(&mut self, ids: Vec<u32>, timeout: Option<u64>) -> wasmtime::Result<Vec<wit::Part>> {
        let suspension = Suspension::of(self);
        if !ids.is_empty() && timeout != Some(0) {
            self.suspend_sql();
        }
        Ok(match &mut self.calls().run {
            Some(run) => suspension.until(run.exchanges.wait(&ids, timeout.map(Duration::from_millis))).await,
            None => Exchanges::default().wait(&ids, None).await,
        })
    }

    async fn cancel(&mut self, id: u32) -> wasmtime::Result<()> {
        if let Some(run) = &mut self.calls().run {
            run.exchanges.cancel(id);
            run.hops.remove(&id);
        }
        Ok(())
    }

    async fn stage_body(&mut self, piece: Vec<u8>) -> Outcome<()> {
        // Without a run, the request that follows is refused.
        let Some(run) = &mut self.calls().run else { return Ok(Ok(())) };
        let staged = run.upload.stage(&piece, &run.clock).await;
        if matches!(staged, Err(Error::ConnectionWriteTimeout)) {
            let limit = run.clock.describe_limit();
            run.failure_cause.get_or_init(|| format!("an upload stalled; the time limit is {limit}"));
        }
        Ok(staged.map_err(to_error))
    }

    async fn fetch(&mut self, id: u32, request: wit::FetchRequest, timeout: u32) -> wasmtime::Result<wit::FetchPart> {
        self.start_fetch(id, request, timeout).await
    }

    async fn wait_for_fetch(&mut self, ids: Vec<u32>, timeout: u32) -> wasmtime::Result<Vec<wit::FetchPart>> {
        let mut parts = Vec::new();
        for part in self.wait(ids, Some(timeout.into())).await? {
            parts.push(self.continue_fetch(part).await?);
        }
        Ok(parts)
    }
}

impl RunState {
    pub(super) fn calls(&mut self) -> &mut Calls {
        let http = self.wasi.as_mut().and_then(|wasi| wasi.http.as_mut());
        &mut http.expect("a component that imports `http` has this state").calls
    }

    pub(super) fn exchanges(&mut self) -> &mut Exchanges {
        &mut self.calls().run.as_mut().expect("only a run's requests are admitted").exchanges
    }

    /// Several bodies can be waiting to be sent, so each takes its share of the budget.
    async fn dispatch_staged(&mut self, mut request: wit::Request) -> Outcome<PendingResponse> {
        if let Some(body) = request.body.take()
            && let Err(error) = wit::Host::stage_body(self, body).await?
        {
            return Ok(Err(error));
        }
        self.dispatch_request(request).await
    }

    async fn dispatch_request(&mut self, mut request: wit::Request) -> Outcome<PendingResponse> {
        self.begin_request(&request.method).await?;
        let calls = self.calls();
        let body = calls.run.as_mut().and_then(|run| run.upload.finish(request.body.take()));
        Ok(calls.dispatch_whole(request, body))
    }
}

impl Calls {
    /// `body` replaces the request's own.
    pub(super) fn dispatch_whole(
        &mut self,
        request: wit::Request,
        body: Option<Bytes>,
    ) -> Result<PendingResponse, HttpError> {
        let timeout = request.read_timeout.map(Duration::from_millis);
        let options = RequestOptions {
            connect_timeout: request.connect_timeout.map(Duration::from_millis),
            first_byte_timeout: timeout,
            between_bytes_timeout: timeout,
        };
        self.dispatch(to_request(request, body)?, options).map_err(to_error)
    }
}

/// Drives the connection in the run's own task, which saves two spawns and their wake-ups.
async fn receive(pending: PendingResponse) -> Result<wit::Response, Error> {
    let (response, worker) = Box::into_pin(pending).await?;
    let (head, body) = response.into_parts();
    let drive = async {
        // The connection reports its errors to the body.
        _ = Box::into_pin(worker).await;
        std::future::pending::<Infallible>().await
    };
    let collected = tokio::select! {
        biased;
        collected = body.collect() => collected?,
        never = drive => match never {},
    };
    Ok(wit::Response { head: to_head(&head), body: collected.to_bytes().into() })
}
