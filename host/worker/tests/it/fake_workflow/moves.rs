//! A shared move without the release service.

use std::sync::Arc;

use sprag_core::{ids::Digest, workflow::keys};
use sprag_store::{
    Error,
    shared::SharedState,
    workflows::{VersionMove, VersionMoves},
};
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    workflows::{MoveMode, MoveTotals, WorkflowMove, WorkflowRecords},
};

use crate::world::ENDPOINT;

/// Replays the waiting workflows outside the `skipped` sessions, and stores a move for each cohort. Unlike a job, it
/// does so even if the version has stopped serving, and never removes a move. Turns must be safe regardless.
pub(crate) async fn share_moves(
    config: &EndpointConfig,
    handlers: &dyn Handlers,
    number: u8,
    skipped: &[&str],
) -> Result<(), Error> {
    let target = &Digest([number; 32]).to_string();
    let (earlier, version) = VersionMoves::read(&*config.store, &config.name).await?;
    let mut records = WorkflowRecords(config).page(keys::RECORDS, None).await?;
    let mut moves = earlier.clone();
    for workflow in records.iter().filter_map(|stored| stored.workflow.as_ref()) {
        let Some(own) = workflow.version.clone().filter(|own| own.digest != *target) else { continue };
        let event_type = workflow.event_type.clone();
        let added = VersionMove { event_type, from: own.digest, handler: own.handler, to: target.clone() };
        moves.0.retain(|moved| *moved != added);
        moves.0.insert(0, added);
    }
    records.retain(|stored| stored.workflow.as_ref().is_some_and(|it| !skipped.contains(&it.session.as_str())));
    let batch = WorkflowMove { config, handlers, target, earlier_moves: &earlier, busy_until: &sprag_clock::now };
    batch.run(records, &mut Some(MoveMode::Shared), &mut MoveTotals::default()).await?;
    if moves != earlier {
        let state = SharedState::in_namespace(Arc::clone(&config.store), ENDPOINT);
        state.compare_and_set(VersionMoves::KEY, version, &moves, None).await?;
    }
    Ok(())
}
