//! Ends a request's wait at the handler's own timeout, or when the run's time for requests is over.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};

use crate::run_clock::RunClock;

#[derive(Clone, Copy)]
pub(super) enum Expired {
    OwnTimeout(Duration),
    RunTime,
}

pub(super) struct Timer {
    clock: Arc<RunClock>,
    own_timeout: Option<Duration>,
    /// From the start of the wait.
    since: Option<Instant>,
    next_check: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    pub(super) fn new(clock: &Arc<RunClock>, own_timeout: Option<Duration>) -> Self {
        Self { clock: Arc::clone(clock), own_timeout, since: None, next_check: None }
    }

    /// The next poll starts the handler's own timeout again.
    pub(super) fn restart(&mut self) {
        self.since = None;
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Expired> {
        let since = *self.since.get_or_insert_with(Instant::now);
        loop {
            if let Some(next_check) = &mut self.next_check {
                ready!(next_check.as_mut().poll(context));
            }
            let mut left = self.clock.remaining_for_requests();
            if left.is_zero() {
                return Poll::Ready(Expired::RunTime);
            }
            if let Some(timeout) = self.own_timeout {
                left = left.min(timeout.saturating_sub(since.elapsed()));
                if left.is_zero() {
                    return Poll::Ready(Expired::OwnTimeout(timeout));
                }
            }
            self.next_check = Some(Box::pin(sleep(left)));
        }
    }

    pub(super) async fn limit<F: Future>(mut self, wait: Pin<&mut F>) -> Result<F::Output, Expired> {
        tokio::select! {
            biased;
            output = wait => Ok(output),
            expired = poll_fn(|context| self.poll(context)) => Err(expired),
        }
    }
}
