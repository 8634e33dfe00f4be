//! Lets a caller replace the clock, randomness and network of a run.

use std::time::Duration;

use crate::recording::{HttpError, HttpRefusal, HttpRequest, HttpResponse, Recording};

/// The outside world of a test or a replay. State and SQL have traits of their own.
pub trait Environment: Send + Sync + 'static {
    /// The time since 1970. Called for each reading of the wall clock.
    fn now(&self) -> Duration;

    /// The next reading of the monotonic clock in nanoseconds. `None` continues in real time.
    fn monotonic(&self) -> Option<u64> {
        None
    }

    /// Determines all random numbers of the run. Called at most once.
    fn seed(&self) -> [u8; 32];

    /// Responds to a request that the handler's grants and limits allow.
    fn http(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError>;

    /// Like [`Self::http`], for an environment that also reproduces the recorded refusal of an exchange.
    fn http_with_refusal(&self, request: &HttpRequest) -> (Result<HttpResponse, HttpError>, Option<HttpRefusal>) {
        (self.http(request), None)
    }

    /// Whether requests go to the network instead of [`Self::http`].
    fn uses_network(&self) -> bool {
        false
    }

    /// Receives each configuration key that the run reads.
    fn config_read(&self, _key: &str) {}

    /// Receives a log line in place of the host's log.
    fn log(&self, _level: &'static str, _text: &str) {}

    /// Receives a warning for the author, which `sprag test` prints.
    fn warn(&self, _text: &str) {}

    /// Receives the inputs and effects of the finished run, with secrets and regardless of `limits.recording`.
    fn finish(&self, _recording: &Recording) {}
}
