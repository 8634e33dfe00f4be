//! Assembles a request body that is too large for one host call.

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wasmtime_wasi_http::Error;

use super::timer::Timer;
use crate::run_clock::RunClock;

pub(super) struct Upload {
    limit: usize,
    /// One permit per byte that the host may hold for the run's staged bodies. Created by the first of them.
    budget: Option<Arc<Semaphore>>,
    staged: Option<StagedBody>,
}

/// Returns its share of the budget when the connection has written it. `fetch` also keeps it for a redirect.
struct StagedBody {
    bytes: Vec<u8>,
    permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for StagedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Upload {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit: limit.min(Semaphore::MAX_PERMITS), budget: None, staged: None }
    }

    /// An error discards the earlier pieces too.
    pub(super) async fn stage(&mut self, piece: &[u8], clock: &Arc<RunClock>) -> Result<(), Error> {
        let staged = self.staged.take();
        let length = staged.as_ref().map_or(0, |staged| staged.bytes.len()) + piece.len();
        let permits = u32::try_from(piece.len()).ok().filter(|_| length <= self.limit);
        let permits = permits.ok_or(Error::HttpRequestBodySize(Some(length as u64)))?;
        let budget = self.budget.get_or_insert_with(|| Arc::new(Semaphore::new(self.limit))).clone();
        let acquired = Timer::new(clock, None).limit(pin!(budget.acquire_many_owned(permits))).await;
        let permit = acquired.map_err(|_| Error::ConnectionWriteTimeout)?.expect("the budget is never closed");
        self.staged = Some(match staged {
            Some(mut staged) => {
                staged.bytes.extend_from_slice(piece);
                staged.permit.merge(permit);
                staged
            }
            None => StagedBody { bytes: piece.to_vec(), permit },
        });
        Ok(())
    }

    /// The staged pieces, followed by the request's own body.
    pub(super) fn finish(&mut self, rest: Option<Vec<u8>>) -> Option<Bytes> {
        let Some(mut staged) = self.staged.take() else { return rest.map(Bytes::from) };
        staged.bytes.extend(rest.unwrap_or_default());
        Some(Bytes::from_owner(staged))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unsent_bodies_share_the_limit() {
        let clock = RunClock::start(Duration::from_secs(3_600));
        let mut upload = Upload::new(4);
        upload.stage(b"ab", &clock).await.unwrap();
        assert!(matches!(upload.stage(b"cde", &clock).await, Err(Error::HttpRequestBodySize(Some(5)))));
        assert_eq!(upload.finish(None), None);

        upload.stage(b"a", &clock).await.unwrap();
        upload.stage(b"bc", &clock).await.unwrap();
        let unsent = upload.finish(Some(b"d".to_vec())).unwrap();
        assert_eq!(unsent, "abcd");
        assert!(matches!(upload.stage(b"ef", &clock).await, Err(Error::ConnectionWriteTimeout)));
        drop(unsent);
        upload.stage(b"efgh", &clock).await.unwrap();
    }
}
