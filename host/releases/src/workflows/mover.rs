//! Moves waiting workflows to the version that serves, and purges the old versions that none needs.
//!
//! Every host does this after each switch. A move is conditional on the workflow's record, so none needs a leader.

use std::{collections::HashSet, sync::Arc, time::Duration};

use sprag_api::{Error, Result};
use sprag_core::{
    ids::{Digest, EndpointName, HandlerName},
    workflow::{StoredWorkflow, Workflow, keys},
};
use sprag_endpoints::EndpointDirectory;
use sprag_runtime::Registry;
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    workflows::{MoveResult, WorkflowError, WorkflowRecords, move_waiting},
};
use tokio::time::Instant;

use crate::{
    claims::endpoints_of,
    record::{Release, ReleaseRecord},
    router::VersionRouter,
    status::StatusBoard,
    steps::{POLL_INTERVAL, StepErrors},
    store::ReleaseStore,
};

/// A workflow whose wake is nearer than this moves in its own turn.
const QUIET_TIME: Duration = Duration::from_secs(10);
/// How often old versions are checked for their last workflow, and how soon a failed pass is repeated.
const PURGE_INTERVAL: Duration = Duration::from_secs(3_600);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const PAGE: u32 = 200;

pub(crate) struct WorkflowMover {
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) store: ReleaseStore,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) directory: EndpointDirectory,
    pub(crate) errors: Arc<StepErrors>,
}

/// What decides the serving version of a handler that has workflows.
#[derive(PartialEq)]
struct Choice {
    name: HandlerName,
    serving: Option<Digest>,
    revision: u64,
    has_active_canary: bool,
}

#[derive(Default)]
struct Moves {
    moved: u64,
    kept: u64,
    first_difference: Option<String>,
}

impl WorkflowMover {
    pub(crate) async fn run(&self) {
        let mut handled = Vec::new();
        let mut next_pass = Instant::now();
        loop {
            let choices = self.choices();
            if !choices.is_empty() && (choices != handled || next_pass <= Instant::now()) {
                let result = self.pass(choices != handled).await;
                let has_failed = result.is_err();
                self.errors.note("move waiting workflows to the serving versions", result);
                if has_failed {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                handled = choices;
                next_pass = Instant::now() + PURGE_INTERVAL;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn choices(&self) -> Vec<Choice> {
        // A little earlier, so that the router has certainly switched.
        let settled = self.directory.now().before(POLL_INTERVAL);
        let record = self.status.record();
        let with_workflows = record.iter().filter(|(_, release)| release.has_workflows());
        with_workflows
            .map(|(name, release)| Choice {
                name: name.clone(),
                serving: self.registry.get(name).map(|handler| handler.digest()),
                revision: release.revision,
                has_active_canary: release.canary().is_some_and(|canary| canary.is_active(settled)),
            })
            .collect()
    }

    async fn pass(&self, has_switched: bool) -> Result<()> {
        let add_endpoints = |record: &mut ReleaseRecord| {
            self.add_endpoints(record);
            Ok(())
        };
        self.store.update(&[], add_endpoints).await?;
        if has_switched {
            for endpoint in self.directory.endpoints() {
                if self.router.stored_workflows(&endpoint.name).is_some() {
                    self.move_all(endpoint).await?;
                }
            }
        }
        for (name, release) in &self.store.read().await? {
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

    async fn move_all(&self, endpoint: &EndpointConfig) -> Result<()> {
        let mut moves = Moves::default();
        let mut after = None;
        loop {
            let mut page = WorkflowRecords(endpoint).page(keys::RECORDS, after.as_deref()).await?;
            for stored in &page {
                self.move_one(endpoint, stored, &mut moves).await?;
            }
            let Some(last) = page.pop() else { break };
            after = Some(last.key);
        }
        let Moves { moved, kept, first_difference } = moves;
        if moved + kept > 0 {
            tracing::info!(
                endpoint = %endpoint.name,
                moved,
                kept,
                first_difference,
                "replayed the waiting workflows; those that do not fit the serving version keep their own"
            );
        }
        Ok(())
    }

    async fn move_one(&self, endpoint: &EndpointConfig, stored: &StoredWorkflow, moves: &mut Moves) -> Result<()> {
        let busy_until = || self.directory.now_at(endpoint).after(QUIET_TIME);
        match move_waiting(endpoint, &*self.router, stored, &busy_until).await {
            Ok(MoveResult::Moved) => moves.moved += 1,
            Ok(MoveResult::Kept(difference)) => {
                moves.kept += 1;
                moves.first_difference.get_or_insert(difference);
            }
            Ok(MoveResult::Unchanged) => {}
            Err(WorkflowError::Store(error)) => return Err(error.into()),
            Err(error) => {
                let session = stored.workflow.as_ref().map(|workflow| workflow.session.as_str());
                tracing::warn!(endpoint = %endpoint.name, session, %error, "cannot replay a waiting workflow");
            }
        }
        Ok(())
    }

    async fn purge(&self, name: &HandlerName, seen: &Release) -> Result<()> {
        let mut unused = seen.kept_for_workflows();
        if unused.is_empty() {
            return Ok(());
        }
        let hosts = self.status.hosts_of(name).await?;
        let mut needed: HashSet<String> = hosts.into_iter().filter_map(|(_, status)| status.serving).collect();
        for endpoint in &seen.workflow_endpoints {
            self.collect_digests(endpoint, &mut needed).await?;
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

    /// Workflows are in the engine's own store, so this also reads the endpoints of other hosts.
    async fn collect_digests(&self, endpoint: &EndpointName, digests: &mut HashSet<String>) -> Result<()> {
        let mut after = None;
        loop {
            let rows = self.store.state().store().state_scan(endpoint, keys::RECORDS, after.as_deref(), PAGE).await?;
            if rows.is_empty() {
                return Ok(());
            }
            for (key, row) in rows {
                let workflow = Workflow::decode(&row.value)
                    .map_err(|error| Error::Invalid(format!("the stored workflow {key} is unreadable: {error}")))?;
                if workflow.is_running() {
                    digests.extend(workflow.version.map(|version| version.digest));
                }
                after = Some(key);
            }
        }
    }
}
