//! The versions that running workflows need, from the index's counts and the shared moves. No record is read.
//!
//! Workflows are in the engine's own store, so this also covers the endpoints of other hosts.

use std::{collections::HashSet, time::Duration};

use sprag_api::shared::SharedState;
use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateRead, StateWrite, UnitOfWork},
};
use sprag_store::{
    Error,
    workflows::{GroupCount, VersionMove, VersionMoves, WorkflowQuery},
};

use super::switch::Switch;

/// The prefix of the targets of removed moves. A turn that has read such a move may still pin its target.
const RECENT_TARGETS: &str = "workflow-move-target/";
const RECENT_TIME: Duration = Duration::from_secs(86_400);
/// The moves that a cohort keeps. Each keeps its target stored, and a cohort can outlast any number of deployments.
const KEPT_MOVES: usize = 10;

pub(super) async fn needed_digests(state: &SharedState, endpoint: &EndpointName) -> Result<HashSet<String>, Error> {
    // A digest passes from each of these three to the later ones, so this order cannot miss it.
    let (moves, _) = VersionMoves::read(&**state.store(), endpoint).await?;
    let mut digests = HashSet::from_iter(moves.0.into_iter().map(|moved| moved.to));
    digests.extend(state.list::<bool>(RECENT_TARGETS, None).await?.into_iter().map(|(digest, _)| digest));
    for GroupCount { group, .. } in running_groups(state, endpoint).await? {
        let unreadable = || Error::Invalid(format!("a stored workflow of endpoint {endpoint} is unreadable"));
        digests.insert(group.digest.ok_or_else(unreadable)?);
    }
    Ok(digests)
}

/// The newest move is first. Earlier ones stay for the workflows that its job has skipped, which may not fit it.
pub(super) async fn add_move(state: &SharedState, endpoint: &EndpointName, added: &VersionMove) -> Result<(), Error> {
    let (VersionMoves(mut earlier), _) = VersionMoves::read(&**state.store(), endpoint).await?;
    earlier.retain(|it| it != added && it.event_type == added.event_type && it.from == added.from);
    let oldest = earlier.get(KEPT_MOVES - 1..).unwrap_or_default();
    update(state, endpoint, &|it| it != added && !oldest.contains(it), Some(added)).await
}

/// Removes the moves that have no workflows left, and those away from a version that serves again.
pub(super) async fn remove_stale_moves(
    state: &SharedState,
    endpoint: &EndpointName,
    switches: &[Switch],
) -> Result<(), Error> {
    let (VersionMoves(mut stale), _) = VersionMoves::read(&**state.store(), endpoint).await?;
    if stale.is_empty() {
        return Ok(());
    }
    let mut groups = running_groups(state, endpoint).await?;
    groups.retain(|it| it.group.unfit.is_none());
    stale.retain(|moved| {
        let from = Some(moved.from.clone());
        switches.iter().any(|it| it.handler == moved.handler && it.serving == from)
            || !groups.iter().any(|it| it.group.event_type == moved.event_type && it.group.digest == from)
    });
    update(state, endpoint, &|moved| !stale.contains(moved), None).await
}

async fn running_groups(state: &SharedState, endpoint: &EndpointName) -> Result<Vec<GroupCount>, Error> {
    state.store().workflow_groups(&WorkflowQuery::running(vec![endpoint.clone()])).await
}

async fn update(
    state: &SharedState,
    endpoint: &EndpointName,
    is_kept: &(dyn Fn(&VersionMove) -> bool + Sync),
    added: Option<&VersionMove>,
) -> Result<(), Error> {
    loop {
        let (moves, version) = VersionMoves::read(&**state.store(), endpoint).await?;
        let (mut kept, removed): (Vec<_>, Vec<_>) = moves.0.into_iter().partition(is_kept);
        if removed.is_empty() && added.is_none() {
            return Ok(());
        }
        for moved in removed {
            state.set(&format!("{RECENT_TARGETS}{}", moved.to), &true, RECENT_TIME).await?;
        }
        kept.splice(..0, added.cloned());
        let json = serde_json::to_vec(&VersionMoves(kept)).map_err(|error| Error::Invalid(error.to_string()))?;
        let unit = UnitOfWork {
            reads: vec![StateRead::Key { key: VersionMoves::KEY.to_owned(), version }],
            writes: vec![StateWrite { key: VersionMoves::KEY.to_owned(), value: Some(json.into()), ttl: None }],
            ..UnitOfWork::default()
        };
        match state.store().write(endpoint, StoreWrite { unit, ..StoreWrite::default() }).await {
            Err(Error::StateConflict) => {}
            written => return written.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprag_store::memory::MemoryStore;

    use super::*;

    #[test]
    fn the_target_of_a_move_is_needed_until_no_turn_can_pin_it() {
        sprag_clock::simulate(1, async {
            let state = SharedState::new(Arc::new(MemoryStore::new()));
            let endpoint = EndpointName::from("orders");
            let needed = async || needed_digests(&state, &endpoint).await.unwrap();
            for to in 0..=KEPT_MOVES {
                let moved = VersionMove {
                    event_type: "Order".into(),
                    from: "a".into(),
                    handler: "orders".into(),
                    to: to.to_string(),
                };
                add_move(&state, &endpoint, &moved).await.unwrap();
            }
            assert!(needed().await.contains("0"));
            let targets: HashSet<String> = (1..=KEPT_MOVES).map(|to| to.to_string()).collect();
            tokio::time::sleep(RECENT_TIME * 2).await;
            assert_eq!(needed().await, targets);

            remove_stale_moves(&state, &endpoint, &[]).await.unwrap();
            assert_eq!(needed().await, targets);
            tokio::time::sleep(RECENT_TIME * 2).await;
            assert!(needed().await.is_empty());
        });
    }
}
