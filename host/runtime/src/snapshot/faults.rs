//! Detects the calls that cannot have modified further pages, so that a restore can skip its scan.

use std::{future::poll_fn, pin::pin};

/// Whether a call may have modified pages that were unmodified before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageFaults {
    /// The first write to a page of a private mapping always faults, so the previous scan is still complete.
    None,
    Possible,
}

/// Awaits `call`, and counts the page faults of whichever thread polls it. That costs far less than a scan.
pub(crate) async fn watch_faults<T>(call: impl Future<Output = T>) -> (T, PageFaults) {
    let platform = sprag_platform::current();
    let mut call = pin!(call);
    let mut faults = PageFaults::None;
    poll_fn(|context| {
        let before = platform.thread_faults();
        let poll = call.as_mut().poll(context);
        if before.is_none() || before != platform.thread_faults() {
            faults = PageFaults::Possible;
        }
        poll.map(|output| (output, faults))
    })
    .await
}
