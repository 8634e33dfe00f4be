//! Sends a request, unless the run is a repeat and its [`Memo`] has the response.

use std::sync::Arc;

use http_body_util::BodyExt as _;
use hyper::Request;
use wasmtime_wasi_http::WasiBody;

use super::pending::{Answered, Worker};
use crate::{
    memo::{Lookup, Memo},
    recording::HttpError,
    run_clock::RunClock,
};

/// The request counts as pending from this call on, also before the result is polled.
pub(super) fn send_once<F: Future<Output = Answered>>(
    memo: Option<Arc<Memo>>,
    clock: Arc<RunClock>,
    request: Request<WasiBody>,
    send: impl FnOnce(Request<WasiBody>) -> F,
) -> impl Future<Output = Answered> {
    if let Some(memo) = &memo {
        memo.begin_request();
    }
    async move {
        let Some(memo) = memo else { return send(request).await };
        let result = match memo.look_up(request).await {
            Lookup::Repeated(exchange) => {
                let worker: Worker = Box::new(async { Ok(()) });
                exchange.replay().map(|response| (response.map(|body| with_clock(body, clock)), worker))
            }
            Lookup::Diverged => Err(HttpError::Terminated.into()),
            Lookup::New(request, exchange) => match send(*request).await {
                Ok((response, worker)) => Ok((exchange.record_response(response), worker)),
                Err(error) => {
                    let recorded = HttpError::from(&error);
                    exchange.record_error(move || recorded.clone().into());
                    Err(error)
                }
            },
        };
        memo.end_request();
        result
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
