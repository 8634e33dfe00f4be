//! Reports this host's status and counts, and takes the decisions that depend on all hosts.
//!
//! Every host does this. Each decision is a conditional change of the record, so none needs a leader.

use std::{collections::HashSet, sync::Arc, time::Duration};

use sprag_api::{Actions as _, Caller, Error, EventAction, Result};
use sprag_core::{action::ActionKind, ids::HandlerName, outcome::Outcome, time::Timestamp};
use sprag_store::query::{EventFilter, Page};
use tokio::time::Instant;

use super::{
    Deployments, POLL_INTERVAL,
    checks::TypeChange,
    counts::{Stored, fails_more_often},
    deployments::{HOSTS, HandlerStatus, HostStatus},
    record::{Record, Release, Source, Trial, Version},
};
use crate::Host;

const HEARTBEAT: Duration = Duration::from_secs(5);
const STATUS_TTL: Duration = Duration::from_secs(15);
/// Long enough for every host to read the time at which a canary becomes active.
const ACTIVATION_DELAY: Duration = Duration::from_secs(3);

pub(super) struct Supervisor {
    host: Arc<Host>,
    deployments: Arc<Deployments>,
    published: HostStatus,
    next_heartbeat: Instant,
    /// The withdrawals whose failures this process has resubmitted. Each process does so once, which covers the hosts
    /// that were killed or cut off meanwhile.
    resubmitted: HashSet<(HandlerName, u32, Timestamp)>,
}

impl Supervisor {
    pub(super) fn new(host: Arc<Host>, deployments: Arc<Deployments>) -> Self {
        let (published, resubmitted) = Default::default();
        Self { host, deployments, published, next_heartbeat: Instant::now(), resubmitted }
    }

    pub(super) async fn run(&mut self) {
        let deployments = Arc::clone(&self.deployments);
        loop {
            let (record, is_due) = (deployments.record(), self.next_heartbeat <= Instant::now());
            if is_due {
                self.next_heartbeat = Instant::now() + HEARTBEAT;
            }
            // A canary's runs have ended when only this list refers to it.
            deployments.ended.lock().retain(|trial| trial.shadow.is_some() || Arc::strong_count(trial) > 1);
            deployments.note("report this host's versions", self.publish(is_due).await);
            if is_due || record.values().any(|release| release.trial.is_some()) {
                deployments.note("save the results of runs", save_results(&deployments).await);
            }
            deployments.note("supervise the trials", self.supervise(&record).await);
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = deployments.status_changed.notified() => {}
            }
        }
    }

    /// Saves the last results, and keeps the other hosts from waiting for this one.
    pub(super) async fn leave(self) -> Result<()> {
        if self.deployments.config.is_shared {
            self.deployments.config.state.delete(&self.key()).await?;
        }
        save_results(&self.deployments).await
    }

    fn key(&self) -> String {
        format!("{HOSTS}{}", self.deployments.id)
    }

    async fn publish(&mut self, is_due: bool) -> Result<()> {
        let status = self.deployments.status();
        if self.deployments.config.is_shared && (is_due || status != self.published) {
            self.deployments.config.state.set(&self.key(), &status, STATUS_TTL).await?;
            self.published = status;
        }
        Ok(())
    }

    async fn supervise(&mut self, record: &Record) -> Result<()> {
        for (name, release) in record {
            let canary = release.trial.filter(|trial| !trial.is_shadow);
            let withdrawn = release.versions.iter().filter(|(_, version)| version.canary_since.is_some());
            let withdrawn =
                withdrawn.filter_map(|(number, it)| Some(((name.clone(), *number, it.withdrawal.as_ref()?.at), it)));
            let withdrawn: Vec<_> = withdrawn.filter(|(key, _)| !self.resubmitted.contains(key)).collect();
            if canary.is_none() && withdrawn.is_empty() && release.source != Source::ChangedFile {
                continue;
            }
            let hosts = self.deployments.hosts().await?;
            let hosts: Vec<_> = hosts.iter().filter_map(|host| Some((host.host.as_str(), host.of(name)?))).collect();
            if let Some(canary) = canary {
                self.supervise_canary(name, release, canary, &hosts).await?;
            }
            // Until then, a resubmitted event could run on the candidate again.
            if !hosts.iter().all(|(_, status)| status.revision == release.revision && !status.is_draining) {
                continue;
            }
            for (key, version) in withdrawn {
                self.resubmit(name, key.1, version).await?;
                self.resubmitted.insert(key);
            }
            let live = release.live_version().map(|live| &live.digest);
            if release.source == Source::ChangedFile && hosts.iter().all(|(_, status)| status.file.as_ref() == live) {
                self.change(name, release, |release| release.source = Source::Folder).await?;
            }
        }
        Ok(())
    }

    async fn supervise_canary(
        &self,
        name: &HandlerName,
        release: &Release,
        canary: Trial,
        hosts: &[(&str, HandlerStatus)],
    ) -> Result<()> {
        let current = || hosts.iter().filter(|(_, status)| status.revision == release.revision);
        let [live, candidate] = Stored::read(&self.deployments.config.state, name).await?.of_trial(&canary);
        let load_error = current().find_map(|(host, it)| Some(format!("host {host} {}", it.candidate_error.as_ref()?)));
        let failures = fails_more_often(candidate, live).then(|| {
            let (failures, runs) = (candidate.failures, candidate.runs);
            format!(
                "{failures} of its {runs} runs failed, against {} of {} on the live version",
                live.failures, live.runs
            )
        });
        let now = self.host.now();
        if let Some(reason) = load_error.or(failures) {
            if self.change(name, release, |release| release.end_trial(reason.clone(), now)).await? {
                tracing::warn!(handler = %name, version = canary.version, "the canary was withdrawn: {reason}");
                let target = format!("{name} version {}", canary.version);
                self.host.audited(None, &automatic(reason), "withdraw-canary", target, None, 1).await;
            }
        } else if canary.active_from.is_none() && current().count() == hosts.len() {
            let delay = if self.deployments.config.is_shared { ACTIVATION_DELAY } else { Duration::ZERO };
            let active = Trial { active_from: Some(now.after(delay)), ..canary };
            self.change(name, release, |release| release.trial = Some(active)).await?;
        }
        Ok(())
    }

    /// Returns false, and changes nothing, if the release has changed since it was `seen`.
    async fn change(&self, name: &HandlerName, seen: &Release, change: impl Fn(&mut Release)) -> Result<bool> {
        let if_unchanged = |record: &mut Record| {
            Ok(record.get_mut(name).filter(|release| release.revision == seen.revision).map(&change).is_some())
        };
        self.deployments.update(&[], if_unchanged).await
    }

    /// Resubmits the events whose last run failed on a withdrawn canary, in the order of their arrival.
    async fn resubmit(&self, name: &HandlerName, number: u32, version: &Version) -> Result<()> {
        let caller = automatic(format!("it failed on version {number} of {name}, which was withdrawn"));
        for endpoint in self.deployments.endpoints_of(name) {
            let config = self.host.endpoint(&endpoint)?;
            let after = self.deployments.config.registry.event_types(&endpoint);
            let before = [after.as_slice(), &version.event_types].concat();
            self.deployments.unchecked.lock().push(TypeChange { endpoint: endpoint.clone(), before, after });
            let skew = config.transport.clock_skew().0 - self.host.engine_skew().0;
            let filter = EventFilter {
                endpoint: Some(endpoint.clone()),
                outcomes: vec![Outcome::Failed, Outcome::DeadLettered],
                since: version.canary_since.map(|since| Timestamp(since.0 + skew)),
                digest: Some(version.digest.clone()),
                ..EventFilter::default()
            };
            let (mut failed, mut page) = (Vec::new(), Page::default());
            loop {
                let listing = config.records.events(&filter, &page).await?;
                let rows = listing.items.into_iter().filter(|row| row.outcome.handler.as_ref() == Some(name));
                let rows = rows.filter(|row| row.open_action.is_none());
                failed.extend(rows.map(|row| (row.ordinal, row.outcome.event_id, row.outcome.attempts)));
                page.after = listing.next;
                if page.after.is_none() {
                    break;
                }
            }
            failed.sort_unstable();
            for (_, event, attempts) in failed {
                let action = EventAction::new(ActionKind::Resubmit, event.as_str(), &endpoint);
                let action = EventAction { seen_attempts: Some(attempts), reason: caller.reason.clone(), ..action };
                match self.host.act(action, &caller).await {
                    Ok(_) => {}
                    Err(error @ (Error::Unavailable(_) | Error::Full(_))) => return Err(error),
                    // Usually another host or an operator was first.
                    Err(error) => tracing::info!(%endpoint, %event, %error, "not resubmitted after the withdrawal"),
                }
            }
        }
        Ok(())
    }
}

fn automatic(reason: String) -> Caller {
    Caller { name: "sprag".to_owned(), reason: Some(reason), idempotency_key: None }
}

/// Saves this host's run counts and shadow results.
pub(super) async fn save_results(deployments: &Deployments) -> Result<()> {
    let state = &deployments.config.state;
    deployments.router.tally.save(state, &deployments.record()).await?;
    let running: Vec<_> = deployments.router.deployed.read().values().filter_map(|it| it.trial.clone()).collect();
    let ended: Vec<_> = deployments.ended.lock().iter().filter(|it| it.shadow.is_some()).cloned().collect();
    for shadow in ended.iter().chain(&running).filter_map(|trial| trial.shadow.as_ref()) {
        shadow.flush(state).await?;
    }
    deployments.ended.lock().retain(|trial| !ended.iter().any(|saved| Arc::ptr_eq(saved, trial)));
    Ok(())
}
