//! The work for one step or call does not grow with the number of its siblings, and a slow replay is no difference.

use std::{task::Poll, time::Duration};

use futures_util::future::{maybe_done, poll_fn};
use sprag_core::{
    outcome::{Outcome, kind},
    workflow::{ALREADY_ANSWERED, Ending},
};
use sprag_store::query::{EventFilter, Page};
use sprag_worker::workflows::WorkflowRecords;
use tokio::time::sleep;

use super::fixture::{Fixture, PLAIN, VALUE, completed};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, returned},
    world::{Bench, simulated, until},
};

simulated! {
    parallel_steps_need_no_replay_and_share_their_commits
    one_replay_serves_the_steps_that_another_host_has_left
    steps_of_different_responses_need_no_replay
    without_room_for_all_checkpoints_one_replay_serves_several_steps
    queued_answers_share_one_write_of_the_record
    a_replay_beyond_the_limits_is_repeated
    a_workflow_does_not_move_to_a_version_whose_replay_times_out
}

/// More than can run at a time, so the last ones begin after the function has continued.
const STEPS: usize = 250;

fn name(number: usize) -> String {
    format!("{VALUE} {number}")
}

/// Polls every branch each time. A fake function has no waker, which the library's join needs for so many branches.
async fn join_all<T>(branches: Vec<impl Future<Output = Result<T, Raised>>>) -> Result<Vec<T>, Raised> {
    let mut branches = Vec::from_iter(branches.into_iter().map(|branch| Box::pin(maybe_done(branch))));
    poll_fn(|context| {
        let pending = branches.iter_mut().map(|branch| branch.as_mut().poll(context)).filter(Poll::is_pending).count();
        if pending == 0 { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    branches.iter_mut().filter_map(|branch| branch.as_mut().take_output()).collect()
}

async fn join_steps(context: Context) -> Result<Ending, Raised> {
    let results = join_all((0..STEPS).map(|number| context.step(&name(number))).collect()).await?;
    Ok(returned(&results.len().to_string()))
}

/// The second step of each branch is opened by a response of its own.
async fn join_branches(context: Context) -> Result<Ending, Raised> {
    let branch = |number| {
        let context = context.clone();
        async move {
            context.step(&name(number)).await?;
            context.step(&name(STEPS + number)).await
        }
    };
    join_all((0..STEPS).map(branch).collect()).await.map(|results| returned(&results.len().to_string()))
}

async fn finish(fixture: &Fixture, tries: usize) {
    assert_eq!(fixture.until_ended("o").await, completed(&STEPS.to_string()));
    assert_eq!((fixture.tries().len(), fixture.distinct_keys()), (tries, tries));
}

async fn parallel_steps_need_no_replay_and_share_their_commits() {
    let fixture = Fixture::start(Bench::Embedded, join_steps).await;
    fixture.send("o", "start", ORDER, "").await;
    finish(&fixture, STEPS).await;
    assert_eq!(fixture.starts(), 1);
    let records = WorkflowRecords(&fixture.world.endpoint).of_session(&"o".into()).await.expect("the store answers");
    // Every write in the store takes a new version.
    let writes = records[0].version.0;
    assert!(writes <= 10, "{writes}");
    fixture.world.end().await;
}

async fn one_replay_serves_the_steps_that_another_host_has_left() {
    let fixture = Fixture::start(Bench::Embedded, join_steps).await;
    (0..STEPS).for_each(|number| fixture.hold_step(&name(number)));
    fixture.send("o", "start", ORDER, "").await;
    until("the first steps run", async || fixture.held_tries() == 100).await;
    let release = async {
        sleep(Duration::from_secs(1)).await;
        (0..STEPS).for_each(|number| fixture.release_step(&name(number)));
    };
    tokio::join!(fixture.world.stop(), release);
    assert!(fixture.tries().len() < STEPS);
    let starts = fixture.starts();
    fixture.start_host().await;
    finish(&fixture, STEPS).await;
    assert_eq!(fixture.starts(), starts + 1);
    fixture.world.end().await;
}

async fn steps_of_different_responses_need_no_replay() {
    let fixture = Fixture::start(Bench::Embedded, join_branches).await;
    fixture.send("o", "start", ORDER, "").await;
    finish(&fixture, 2 * STEPS).await;
    assert_eq!(fixture.starts(), 1);
    fixture.world.end().await;
}

async fn without_room_for_all_checkpoints_one_replay_serves_several_steps() {
    let fixture = Fixture::start(Bench::Embedded, join_branches).await;
    fixture.limit_checkpoints(110);
    fixture.send("o", "start", ORDER, "").await;
    finish(&fixture, 2 * STEPS).await;
    assert!((2..=4).contains(&fixture.starts()), "{}", fixture.starts());
    fixture.world.end().await;
}

async fn queued_answers_share_one_write_of_the_record() {
    const CALLS: usize = 40;
    // In the workflow's own session, all calls run before their first answer.
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let replies = join_all((0..CALLS).map(|_| context.call(INVOICE, "o", "")).collect()).await?;
        Ok(returned(&String::from_iter(replies.into_iter().flatten())))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    assert_eq!(fixture.until_ended("o").await, completed(&PLAIN.repeat(CALLS)));
    let page = Page { limit: 200, ..Page::default() };
    let events = fixture.world.store.events(&EventFilter::default(), &page).await.expect("the store answers").items;
    assert!(events.iter().all(|event| event.outcome.outcome == Outcome::Completed));
    let unchanged = events.iter().filter(|event| event.outcome.reason.as_deref() == Some(ALREADY_ANSWERED));
    assert_eq!(unchanged.count(), CALLS - 1);
    fixture.world.end().await;
}

/// Its journal is short, so the host replays it after the wait.
async fn start_waiting() -> Fixture {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.receive(None).await?;
        Ok(returned(&context.version.to_string()))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_waiting("o", &format!("receive {DECISION}")).await;
    fixture
}

async fn a_replay_beyond_the_limits_is_repeated() {
    for kind in [kind::TIMEOUT, kind::MEMORY_LIMIT] {
        let fixture = start_waiting().await;
        fixture.limit_replays(Some((1, kind)));
        fixture.send("o", "decision", DECISION, "").await;
        until("the replay is repeated", async || fixture.stopped_replays() >= 2).await;
        fixture.limit_replays(None);
        assert_eq!(fixture.until_ended("o").await, completed("1"), "{kind}");
        fixture.world.end().await;
    }
}

async fn a_workflow_does_not_move_to_a_version_whose_replay_times_out() {
    let fixture = start_waiting().await;
    fixture.limit_replays(Some((2, kind::TIMEOUT)));
    fixture.deploy(2, &["o"]).await;
    fixture.send("o", "decision", DECISION, "").await;
    assert_eq!(fixture.until_ended("o").await, completed("1"));
    fixture.world.end().await;
}
