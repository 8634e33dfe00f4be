//! One simulation: sends the messages under faults, stops the faults, waits for the system to drain and checks it.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use sprag_transport::MessageSender as _;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    checks,
    cluster::Cluster,
    faults::{Schedule, Triggered},
    operator,
    plan::{FaultKind, Plan},
    record::Record,
};
use crate::world::{SOURCE, event};

/// Faults are triggered until the system has drained, but no longer than this.
const FAULT_PERIOD: Duration = Duration::from_secs(60);
/// The time to drain after the last fault. It allows for a few slow runs, expired locks and 30 s backoffs in a row.
const DRAIN_LIMIT: Duration = Duration::from_secs(180);
/// Only a hang reaches this.
const TOTAL_LIMIT: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(500);

/// Returns the violated guarantees.
pub(super) async fn run(plan: Arc<Plan>, record: Arc<Record>) -> Vec<String> {
    record.log("plan", &plan);
    let (trigger, triggered) = mpsc::unbounded_channel();
    let schedule = Arc::new(Schedule::new(&plan, trigger));
    let cluster = Cluster::start(Arc::clone(&plan), Arc::clone(&record), Arc::clone(&schedule)).await;
    let driver = Driver { plan: &plan, record: &record, cluster: &cluster, schedule: &schedule };
    tokio::select! {
        biased;
        violations = driver.run(triggered) => violations,
        () = operator::resolve_blocks(&cluster, &plan, &record) => unreachable!("the operator never stops"),
        () = sleep(TOTAL_LIMIT) => vec![format!("progress: a send or an operator's request hangs after {TOTAL_LIMIT:?}")],
    }
}

struct Driver<'a> {
    plan: &'a Plan,
    record: &'a Record,
    cluster: &'a Cluster,
    schedule: &'a Schedule,
}

impl Driver<'_> {
    async fn run(&self, triggered: mpsc::UnboundedReceiver<Triggered>) -> Vec<String> {
        let workload = async {
            self.send_all().await;
            tokio::select! {
                () = self.until_drained() => {}
                () = sleep(FAULT_PERIOD) => {}
            }
            self.schedule.stop();
        };
        tokio::join!(workload, self.apply_faults(triggered));
        self.record.log("plan", "the faults are over");
        let is_drained = timeout(DRAIN_LIMIT, self.until_drained()).await.is_ok();
        let mut violations = Vec::new();
        if !is_drained {
            let backlog = self.cluster.read(checks::backlog).await;
            violations.push(format!("progress: {DRAIN_LIMIT:?} after the last fault there is {backlog:?}"));
        }
        violations.extend(self.cluster.read(async |it| checks::violations(self.plan, self.record, it).await).await);
        if !violations.is_empty() {
            self.cluster.read(async |it| checks::log_histories(self.plan, self.record, it).await).await;
        }
        violations
    }

    /// Sends each message until the broker acknowledges it, as a producer would.
    async fn send_all(&self) {
        for send in &self.plan.sends {
            sleep(send.delay).await;
            let (planned, source) = (&self.plan.events[send.event], SOURCE.into());
            loop {
                let host = self.cluster.any_host().await;
                let sending = host.storage.broker.send(&source, vec![event(&planned.session, &planned.id)]);
                if let Ok(result) = host.process.run(sending).await {
                    result.expect("the broker takes the message");
                    break;
                }
            }
            self.record.log("producer", format_args!("{} is accepted", planned.id));
            self.record.update(&planned.id, |it| it.accepted += 1);
        }
    }

    /// Returns when the schedule has stopped and the last fault is over.
    async fn apply_faults(&self, mut triggered: mpsc::UnboundedReceiver<Triggered>) {
        let apply = async |(process, fault): Triggered| match fault.kind {
            FaultKind::Pause => operator::pause(self.cluster, self.record, fault.duration).await,
            _ => process.suffer(fault, self.plan, self.record).await,
        };
        let mut active = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(fault) = triggered.recv() => active.push(apply(fault)),
                Some(()) = active.next() => {}
                else => return,
            }
        }
    }

    async fn until_drained(&self) {
        loop {
            sleep(POLL).await;
            if self.cluster.read(checks::backlog).await.is_none() {
                return;
            }
        }
    }
}
