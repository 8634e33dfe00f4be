//! Performs the plan's actions in order, and records when each message became durable.

use std::{fs::File, time::Duration};

use sprag_core::{message::Message, time::Timestamp, workflow::CANCEL_TYPE};
use sprag_model::{
    case::{self, Millis},
    timing::Window,
};
use sprag_transport::{MessageSender as _, Part};
use tokio::time::sleep;

use super::{Model, function::Input, plan::Action, session::Session};
use crate::{
    fake_workflow::message,
    simulation::{cluster::Cluster, storage::READABLE},
    world::{OUT, SOURCE},
};

/// An occurrence.
pub(super) const RESTORE: &str = "restore";

pub(super) async fn run(scenario: &Model, cluster: &Cluster) {
    let mut backup = None;
    for (time, action) in &scenario.plan.actions {
        if let Ok(delay @ 1..) = u64::try_from(time - scenario.elapsed()) {
            sleep(Duration::from_millis(delay)).await;
        }
        if !matches!(action, Action::Send { .. }) {
            scenario.trace.log("workload", format_args!("{action:?}"));
        }
        match *action {
            Action::Send { session, end } => send_until(scenario, cluster, &scenario.plan.sessions[session], end).await,
            Action::Deploy(deployment) => *scenario.deployment.lock() = deployment,
            Action::Downtime(duration) => cluster.live_hosts().iter().for_each(|host| host.process.kill(duration)),
            Action::Backup => {
                let file = cluster.read(async |storage| storage.broker.copy(Vec::new()).await.expect(READABLE)).await;
                backup = Some(file);
                for session in &scenario.plan.sessions {
                    session.record.lock().note_backup();
                }
            }
            Action::Restore => restore(scenario, cluster, backup.take().expect("the plan has a backup first")).await,
        }
    }
}

async fn restore(scenario: &Model, cluster: &Cluster, backup: File) {
    let published = cluster.read(async |storage| storage.peek(OUT, Part::Active).await).await;
    *scenario.published_before_restore.lock() = published;
    cluster.restore(backup).await;
    scenario.trace.count(RESTORE);
    let sent = Vec::from_iter(scenario.plan.sessions.iter().map(|session| session.record.lock().note_restore()));
    for (session, end) in scenario.plan.sessions.iter().zip(sent) {
        send_until(scenario, cluster, session, end).await;
    }
    // The backup may have been taken during a pause.
    cluster.resume().await;
}

async fn send_until(scenario: &Model, cluster: &Cluster, session: &Session, end: usize) {
    let indices = session.record.lock().timing.messages.len()..end;
    if indices.is_empty() {
        return;
    }
    let batch = Vec::from_iter(indices.clone().map(|index| build_message(scenario, session, index)));
    let earliest = cluster.read(async |_| scenario.elapsed()).await;
    cluster.read(async |storage| storage.broker.send(&SOURCE.into(), batch.clone()).await.expect(READABLE)).await;
    let latest = scenario.elapsed();
    scenario.trace.log("workload", format_args!("{} has got its messages {indices:?}", session.id));
    for index in indices {
        let due = scheduled_time(session, index).unwrap_or(0);
        session.record.lock().timing.messages.push(Window { earliest: earliest.max(due), latest: latest.max(due) });
    }
}

/// Distinct times give scheduled messages an order.
fn scheduled_time(session: &Session, index: usize) -> Option<Millis> {
    session.schedules_messages.then(|| session.case.messages[index].0 + index as Millis)
}

fn build_message(scenario: &Model, session: &Session, index: usize) -> Message {
    let (event_type, body) = match session.case.messages[index].1 {
        case::Message::Start(program) => (case::SCRIPT, Input::start(program)),
        case::Message::Signal(signal) => (signal.event_type, signal.body()),
        case::Message::Cancel => (CANCEL_TYPE, "{}".to_owned()),
    };
    let scheduled_for = scheduled_time(session, index).map(|time| Timestamp(scenario.began.0 + time));
    Message { scheduled_for, ..message(&session.id, &format!("{}.{index}", session.id), event_type, &body) }
}
