//! The statements that PostgreSQL receives for a group repair, from the request to the last session's release.
//!
//! The proxy keeps concurrent sessions in step, so the counts do not depend on the machine's speed. They are lower than
//! a real host's, and one statement that is not batched exceeds the limits.

use std::sync::Arc;

use sprag_api::{GroupAction, Page};
use sprag_core::{action::ActionKind, run::End};
use sprag_operations::OperationsConfig;
use sprag_store::jobs::Jobs;
use sprag_testkit::wait::with_stopped_clock;

use crate::{
    assembly,
    round_proxy::RoundProxy,
    world::{Bench, HANG_GUARD, SOURCE, Setup, World, event, fails, operator, until_within},
};

const SESSIONS: usize = 128;

/// Each session gets these messages. The first one fails once.
async fn count_repair(messages: &[&str]) -> usize {
    let proxy = RoundProxy::default();
    let setup = Setup { concurrency: 64, lock: 5 * HANG_GUARD, proxy: Some(proxy.clone()), ..Setup::default() };
    let world = World::start(Bench::PostgresEngine, setup.clone(), |input, run| {
        if run == 1 && input.event_id.as_str().starts_with("failure") { fails("broken") } else { End::Done }
    })
    .await;
    for name in messages {
        world.send((0..SESSIONS).map(|n| event(&format!("s{n}"), &format!("{name}-{n}"))).collect()).await;
    }
    let active = async || world.transport.describe(&SOURCE.into()).await.expect("the source exists").active;
    until_within(HANG_GUARD, "all sessions are blocked", async || active().await == 0).await;
    let operations = sprag_operations::build(OperationsConfig {
        jobs: Jobs::new(Arc::clone(&world.store), None),
        ..assembly::operations_config(&setup, &world.endpoint, &world.script, &world.counters)
    });
    let groups = operations.events.groups(Default::default(), Page::default()).await.expect("the groups").items;
    let repair = async {
        let caller = operator();
        let request = GroupAction::default();
        let result = operations.actions.act_on_group(ActionKind::Resubmit, &groups[0].key, request, &caller).await;
        assert_eq!(result.expect("the group is accepted").actions.len(), SESSIONS);
    };
    let statements = with_stopped_clock(proxy.count_statements(repair)).await;
    assert_eq!(world.count(|counters| &counters.completed), (SESSIONS * messages.len()) as u64);
    world.end().await;
    println!("{statements} statements for {SESSIONS} sessions");
    statements
}

#[tokio::test]
async fn repaired_events_share_their_statements() {
    assert!(count_repair(&["failure"]).await < 3 * SESSIONS / 2);
}

#[tokio::test]
async fn parked_messages_share_their_statements() {
    assert!(count_repair(&["failure", "parked"]).await < 2 * SESSIONS);
}
