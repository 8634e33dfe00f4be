//! Folds pending changes into the stored counts, in the background.

use std::time::Duration;

use sprag_sql::pool::Lender as _;

use crate::{failures::fold, pool::Connections};

/// Folds until `connections` returns `None`. Readers are exact without this, but get slower as changes accumulate.
pub(crate) async fn keep_folding(connections: impl Fn() -> Option<Connections>, interval: Duration) {
    let mut has_more = false;
    let mut has_warned = false;
    loop {
        if !std::mem::take(&mut has_more) {
            tokio::time::sleep(interval).await;
        }
        let Some(pool) = connections() else { return };
        // The pool's other users report an outage.
        let Ok(mut lease) = pool.lend().await else { continue };
        match fold::fold_batch(lease.connection()).await {
            Ok(more) => {
                lease.set_clean(true);
                has_more = more;
                has_warned = false;
            }
            Err(error) if has_warned => tracing::debug!(%error, "cannot update the failure counts"),
            Err(error) => {
                tracing::warn!(%error, "cannot update the failure counts; retrying");
                has_warned = true;
            }
        }
    }
}
