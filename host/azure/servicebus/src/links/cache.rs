//! Links that callers share.

use std::{collections::HashMap, sync::Arc};

use tokio::sync::Mutex;

use crate::fault::Fault;

/// One open link per address.
pub(super) struct LinkCache<L> {
    links: Mutex<HashMap<String, Arc<L>>>,
    is_open: fn(&L) -> bool,
}

impl<L> LinkCache<L> {
    pub(super) fn new(is_open: fn(&L) -> bool) -> Self {
        Self { links: Mutex::default(), is_open }
    }

    pub(super) async fn get_or_open<F>(&self, address: &str, open: impl FnOnce() -> F) -> Result<Arc<L>, Fault>
    where
        F: Future<Output = Result<L, Fault>>,
    {
        let mut links = self.links.lock().await;
        if let Some(link) = links.get(address).filter(|link| (self.is_open)(link)) {
            return Ok(Arc::clone(link));
        }
        // The library's attach futures are large. Unboxed, they overflow the stack of an unoptimised build.
        let link = Arc::new(Box::pin(open()).await?);
        links.insert(address.to_owned(), Arc::clone(&link));
        Ok(link)
    }
}

/// Finishes opening a connection or link even if the caller is cancelled. Otherwise the next caller would get the
/// response to the abandoned attach; now it gets the link.
pub(super) fn uncancellable<T: Send + 'static>(
    work: impl Future<Output = Result<T, Fault>> + Send + 'static,
) -> impl Future<Output = Result<T, Fault>> {
    let task = tokio::spawn(work);
    async { task.await.map_err(|error| Fault::Gone(format!("the connection task failed: {error}")))? }
}
