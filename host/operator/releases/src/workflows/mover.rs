//! After each switch, submits the jobs that move waiting workflows, and purges the old versions that none needs.
//!
//! Every host does this. They derive the same job from a switch, so only one runs it.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use sprag_api::{Result, shared::SharedState};
use sprag_core::ids::HandlerName;
use sprag_endpoints::EndpointDirectory;
use sprag_runtime::Registry;
use sprag_store::jobs::Jobs;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    job::{self, MoveWorker},
    switch::{Switch, current_switches},
    usage,
};
use crate::{
    claims::endpoints_of,
    group::GroupMember,
    record::{Release, ReleaseRecord},
    router::VersionRouter,
    status::StatusBoard,
    steps::{POLL_INTERVAL, StepErrors},
    store::ReleaseStore,
};

/// How often old versions are checked for their last workflow, and how soon a failed pass is repeated.
const PURGE_INTERVAL: Duration = Duration::from_secs(3_600);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct WorkflowMover {
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) store: ReleaseStore,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) directory: EndpointDirectory,
    /// Holds the workflows.
    pub(crate) engine: SharedState,
    pub(crate) group: Option<GroupMember>,
    pub(crate) jobs: Jobs,
    pub(crate) errors: Arc<StepErrors>,
}

impl WorkflowMover {
    pub(crate) async fn run(&self) {
        while self.switches().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        let worker = MoveWorker {
            state: &self.engine,
            router: &self.router,
            status: &self.status,
            directory: &self.directory,
            finished: Notify::new(),
        };
        tokio::join!(self.jobs.serve(&worker), self.follow_switches(&worker.finished));
    }

    fn switches(&self) -> Vec<Switch> {
        current_switches(&self.status.applied(), self.directory.now())
    }

    async fn follow_switches(&self, job_finished: &Notify) {
        let mut seen = Vec::new();
        let mut submitted = Vec::new();
        let mut next_cleanup = Instant::now();
        loop {
            let switches = self.switches();
            if switches != seen || next_cleanup <= Instant::now() {
                let result = self.clean_up(&switches).await;
                next_cleanup = Instant::now() + if result.is_ok() { PURGE_INTERVAL } else { RETRY_INTERVAL };
                self.errors.note("purge the versions that no workflow needs", result);
            }
            let result = self.submit_all(&switches, &mut submitted).await;
            self.errors.note("move waiting workflows to the serving versions", result);
            seen = switches;
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                () = job_finished.notified() => next_cleanup = Instant::now(),
            }
        }
    }

    async fn submit_all(&self, switches: &[Switch], submitted: &mut Vec<Switch>) -> Result<()> {
        submitted.retain(|switch| switches.contains(switch));
        for switch in switches {
            if switch.target.is_none() || submitted.contains(switch) || !self.is_on_all_hosts(switch).await? {
                continue;
            }
            // The cleanup may have changed the release, which is then another switch.
            if let Some(release) =
                self.store.read().await?.get(&switch.handler).filter(|it| it.revision == switch.revision)
            {
                for endpoint in endpoints_of(&self.registry, &switch.handler) {
                    job::submit(&self.jobs, &self.engine, &endpoint, switch, release).await?;
                }
            }
            submitted.push(switch.clone());
        }
        Ok(())
    }

    /// Until then, a host can start workflows on the old version behind the job's cursor.
    async fn is_on_all_hosts(&self, switch: &Switch) -> Result<bool> {
        let hosts = self.status.hosts_of(&switch.handler).await?;
        let mut serving = hosts.iter().map(|(_, status)| status).filter(|status| status.serving.is_some());
        Ok(serving.all(|status| status.revision == switch.revision && status.serving == switch.serving))
    }

    async fn clean_up(&self, switches: &[Switch]) -> Result<()> {
        let add_endpoints = |record: &mut ReleaseRecord| {
            self.add_endpoints(record);
            Ok(())
        };
        self.store.update(&[], add_endpoints).await?;
        for (name, release) in &self.store.read().await? {
            for endpoint in &release.workflow_endpoints {
                usage::remove_stale_moves(&self.engine, endpoint, switches).await?;
            }
            if let Some(group) = &self.group {
                let mut needed = self.needed_digests(release).await?;
                // New workflows can start on these before the next pass.
                for switch in switches.iter().filter(|switch| switch.handler == *name) {
                    needed.extend(switch.serving.clone());
                    needed.extend(release.compared_versions().map(|version| version.digest.clone()));
                }
                group.reserve(name, needed).await?;
            }
            self.purge(name, release).await?;
        }
        Ok(())
    }

    /// Hosts can have different endpoints, and a purge has to search them all.
    fn add_endpoints(&self, record: &mut ReleaseRecord) {
        for (name, release) in record.iter_mut().filter(|(_, release)| release.has_workflows()) {
            release.workflow_endpoints.extend(endpoints_of(&self.registry, name));
        }
    }

    async fn needed_digests(&self, release: &Release) -> Result<BTreeSet<String>> {
        let mut needed = BTreeSet::new();
        for endpoint in &release.workflow_endpoints {
            needed.extend(usage::needed_digests(&self.engine, endpoint).await?);
        }
        Ok(needed)
    }

    async fn purge(&self, name: &HandlerName, seen: &Release) -> Result<()> {
        let mut unused = seen.kept_for_workflows();
        if unused.is_empty() {
            return Ok(());
        }
        let hosts = self.status.hosts_of(name).await?;
        let mut needed: HashSet<String> = hosts.into_iter().filter_map(|(_, status)| status.serving).collect();
        needed.extend(self.needed_digests(seen).await?);
        if let Some(group) = &self.group {
            needed.extend(group.reserved(name).await?);
        }
        unused.retain(|number| seen.versions.get(number).is_some_and(|version| !needed.contains(&version.digest)));
        // After any change of the release, a workflow may have started on one of them.
        let remove = |record: &mut ReleaseRecord| {
            if let Some(release) = record.get_mut(name).filter(|release| release.revision == seen.revision) {
                release.versions.retain(|number, _| !unused.contains(number));
            }
            Ok(())
        };
        self.store.update(&[], remove).await
    }
}
