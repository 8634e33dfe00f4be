//! Sends a request, unless the run is a repeat and its [`Memo`] has the response.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use http_body_util::BodyExt as _;
use hyper::Request;
use wasmtime_wasi_http::WasiBody;

use super::{
    pending::{Answered, Worker},
    refusal::Refuser,
};
use crate::{
    memo::{Exchange, Lookup, Memo},
    recording::{HttpError, HttpRefusal},
    run_clock::RunClock,
};

/// A repeat has this much longer than the earlier run to cancel a request. After that, it needs the response.
const CANCELLATION_MARGIN: Duration = Duration::from_secs(1);

/// Dropped when its request has a result or is cancelled.
struct InFlight {
    memo: Arc<Memo>,
    exchange: Option<Arc<Exchange>>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let (Some(exchange), Some(run_age)) = (&self.exchange, self.memo.run_age()) {
            exchange.end_wait(run_age);
        }
        self.memo.end_request();
    }
}

/// The request counts as pending from this call on, also before the result is polled.
pub(super) fn send_once<F: Future<Output = Answered>>(
    memo: Option<Arc<Memo>>,
    clock: Arc<RunClock>,
    refuser: Option<Arc<Refuser>>,
    request: Request<WasiBody>,
    send: impl FnOnce(Request<WasiBody>) -> F,
) -> impl Future<Output = Answered> {
    let in_flight = memo.map(|memo| {
        memo.begin_request();
        InFlight { memo, exchange: None }
    });
    async move {
        let Some(mut in_flight) = in_flight else { return send(request).await };
        let (request, exchange) = match in_flight.memo.look_up(request).await {
            Lookup::Repeated(exchange) => {
                let worker: Worker = Box::new(async { Ok(()) });
                let rest = match refuser.zip(exchange.refusal()) {
                    Some((refuser, cause @ HttpRefusal::Addresses(_))) => return Err(refuser.refuse(cause)),
                    Some((refuser, cause @ HttpRefusal::TooLarge { .. })) => Some(refuser.refused_body(cause)),
                    None => None,
                };
                return exchange.replay(rest).map(|response| (response.map(|body| with_clock(body, clock)), worker));
            }
            Lookup::Diverged => return Err(HttpError::Terminated.into()),
            Lookup::New(request, exchange) => (request, exchange),
        };
        in_flight.exchange = Some(Arc::clone(&exchange));
        if let Some(refuser) = refuser {
            exchange.track_refusal(Arc::clone(&refuser.cause));
        }
        if let Some(run_age) = exchange.cancelled_after() {
            let _pause = clock.stopwatch.pause();
            tokio::time::sleep(run_age + CANCELLATION_MARGIN).await;
        }
        match send(*request).await {
            Ok((response, worker)) => Ok((exchange.record_response(response), worker)),
            // The end of the run has caused this error, and no handler has seen it.
            Err(error) if in_flight.memo.run_age().is_none() => Err(error),
            Err(error) => {
                let recorded = HttpError::from(&error);
                exchange.record_error(move || recorded.clone().into());
                Err(error)
            }
        }
    }
}

/// A repeated body gives a step as much time for its work as the original did.
fn with_clock(body: WasiBody, clock: Arc<RunClock>) -> WasiBody {
    body.map_frame(move |frame| {
        clock.note_response();
        frame
    })
    .boxed_unsync()
}
