//! Each host moves waiting workflows to the serving version, while their signals and answers arrive.

use std::{sync::Arc, time::Duration};

use sprag_core::workflow::keys;
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    workflows::{MoveResult, WorkflowError, WorkflowRecords, move_waiting},
};
use tokio::time::sleep;

use crate::simulation::trace::Trace;

pub(in crate::simulation) const OCCURRENCES: [&str; 2] = [MOVED, KEPT];
const MOVED: &str = "waiting workflow that moved";
const KEPT: &str = "waiting workflow that kept its version";
const INTERVAL: Duration = Duration::from_millis(700);

pub(in crate::simulation) async fn run(config: EndpointConfig, handlers: Arc<dyn Handlers>, trace: Arc<Trace>) {
    loop {
        sleep(INTERVAL).await;
        if let Err(error) = move_all(&config, &*handlers, &trace).await {
            trace.log("mover", format_args!("fails: {error}"));
        }
    }
}

/// Unlike a real host, it also moves a workflow just before its wake, so that moves and turns conflict.
async fn move_all(config: &EndpointConfig, handlers: &dyn Handlers, trace: &Trace) -> Result<(), WorkflowError> {
    for stored in WorkflowRecords(config).page(keys::RECORDS, None).await? {
        match move_waiting(config, handlers, &stored, &sprag_clock::now).await? {
            MoveResult::Moved => trace.count(MOVED),
            MoveResult::Kept(_) => trace.count(KEPT),
            MoveResult::Unchanged => {}
        }
    }
    Ok(())
}
