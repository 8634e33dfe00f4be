//! Charges a response to the host's memory budget as it is read. While the budget is spent, the server has to wait.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use wasmtime_wasi_http::Error;

use crate::{budget::BUDGET, config::Limits, run_clock::RunClock};

type ChargedFrame = Pin<Box<dyn Future<Output = Frame<Bytes>> + Send>>;

/// The bytes of its responses that the host keeps for a repeat of a run.
pub(super) fn max_kept_responses(limits: &Limits) -> usize {
    limits.memory.min(BUDGET.max_run() / 4)
}

pub(super) struct Metered<B> {
    body: B,
    clock: Arc<RunClock>,
    max_kept: usize,
    /// A frame that waits for memory, with its length.
    next: Option<(ChargedFrame, usize)>,
}

impl<B> Metered<B> {
    pub(super) fn new(body: B, clock: Arc<RunClock>, max_kept: usize) -> Self {
        Self { body, clock, max_kept, next: None }
    }
}

impl<B: Body<Data = Bytes, Error = Error> + Unpin> Body for Metered<B> {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        let (next, _) = match &mut this.next {
            Some(next) => next,
            empty => {
                let frame = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                    Some(Ok(frame)) => frame,
                    end => return Poll::Ready(end),
                };
                let length = frame.data_ref().map_or(0, Bytes::len);
                let clock = Arc::clone(&this.clock);
                let max_kept = this.max_kept;
                let charged = async move {
                    clock.memory.charge_response(length, max_kept).await;
                    frame
                };
                empty.insert((Box::pin(charged), length))
            }
        };
        let frame = ready!(next.as_mut().poll(context));
        this.next = None;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.next.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let waiting = self.next.as_ref().map_or(0, |(_, length)| *length as u64);
        self.body.size_hint().exact().map_or_else(SizeHint::default, |rest| SizeHint::with_exact(rest + waiting))
    }
}
