//! Each host moves waiting workflows to the serving version, while their signals and answers arrive.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use sprag_core::{ids::Digest, workflow::keys};
use sprag_store::{Error, workflows::VersionMoves};
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    workflows::{MoveMode, MoveTotals, WorkflowMove, WorkflowRecords},
};
use tokio::time::sleep;

use crate::{fake_workflow::share_moves, simulation::trace::Trace};

pub(crate) const OCCURRENCES: [&str; 2] = [MOVED, KEPT];
const MOVED: &str = "waiting workflow that moved";
const KEPT: &str = "waiting workflow that kept its version";
const INTERVAL: Duration = Duration::from_millis(700);

/// With a `shared_target`, it stores shared moves to that version.
pub(crate) async fn run(
    config: EndpointConfig,
    handlers: Arc<dyn Handlers>,
    shared_target: Option<Arc<AtomicU8>>,
    trace: Arc<Trace>,
) {
    loop {
        sleep(INTERVAL).await;
        let result = match &shared_target {
            Some(target) => share_moves(&config, &*handlers, target.load(Ordering::SeqCst), &[]).await,
            None => move_all(&config, &*handlers, &trace).await,
        };
        if let Err(error) = result {
            trace.log("mover", format_args!("fails: {error}"));
        }
    }
}

/// Unlike a real host, it also moves a workflow just before its wake, so that moves and turns conflict.
async fn move_all(config: &EndpointConfig, handlers: &dyn Handlers, trace: &Trace) -> Result<(), Error> {
    let records = WorkflowRecords(config).page(keys::RECORDS, None).await?;
    let earlier_moves = &VersionMoves::default();
    for (number, mode) in [(1, MoveMode::Shared), (2, MoveMode::Individual)] {
        let target = &Digest([number; 32]).to_string();
        let mut totals = MoveTotals::default();
        let batch = WorkflowMove { config, handlers, target, earlier_moves, busy_until: &sprag_clock::now };
        batch.run(records.clone(), &mut Some(mode), &mut totals).await?;
        (0..totals.moved).for_each(|_| trace.count(MOVED));
        (0..totals.kept).for_each(|_| trace.count(KEPT));
    }
    Ok(())
}
