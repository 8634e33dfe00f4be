//! The host's request to stop.

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};

pub(crate) struct StopSignal(Shared<BoxFuture<'static, ()>>);

impl StopSignal {
    pub(crate) fn new(signal: BoxFuture<'static, ()>) -> Self {
        Self(signal.shared())
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.0.clone().now_or_never().is_some()
    }

    /// Returns `None` at shutdown, and does not start `work` after it.
    pub(crate) async fn interrupt<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.0.clone() => None,
            result = work => Some(result),
        }
    }
}
