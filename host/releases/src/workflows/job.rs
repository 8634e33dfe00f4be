//! The stored job that moves an endpoint's waiting workflows to one version.
//!
//! Rewriting every record would cost as much as starting the workflows. A large cohort therefore gets one shared
//! [`VersionMove`] once all its workflows are replayed, and their records keep the version that is pinned in them.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sprag_api::shared::SharedState;
use sprag_core::{
    ids::{Digest, EndpointName, EventType},
    workflow::WorkflowStatus,
};
use sprag_endpoints::EndpointDirectory;
use sprag_macros::async_trait;
use sprag_store::{
    Error,
    jobs::{Job, JobError, JobRun, JobWorker, Jobs, NewJob, Progress},
    query::Page,
    workflows::{GroupCount, VersionMove, VersionMoves, WorkflowQuery},
};
use sprag_worker::{
    EndpointConfig,
    handlers::VersionError,
    workflows::{MoveMode, MoveTotals, WorkflowMove, WorkflowRecords},
};
use tokio::sync::Notify;

use super::{
    switch::{Switch, current_switches},
    usage,
};
use crate::{record::Release, router::VersionRouter, status::StatusBoard};

const KIND: &str = "move-workflows";
/// The prefix of the [`LastJob`] of each endpoint and handler. It outlasts the job, so no restart repeats that.
const LAST_JOBS: &str = "workflow-move/";
/// A workflow whose wake is nearer than this moves in its own turn.
const QUIET_TIME: Duration = Duration::from_secs(10);
/// A job fails if no host has served its endpoint and version for this long.
const HOST_WAIT: Duration = Duration::from_secs(86_400);
const BATCH: u32 = 100;

#[derive(Serialize, Deserialize)]
struct MoveRequest {
    endpoint: EndpointName,
    switch: Switch,
    target: String,
    cohorts: Vec<Cohort>,
}

#[derive(Serialize, Deserialize)]
struct MoveResult {
    moved: u64,
    kept: u64,
    is_superseded: bool,
}

#[derive(Serialize, Deserialize)]
struct LastJob {
    /// No job has this id if the switch needed none.
    id: String,
    /// `None` for a canary.
    live_target: Option<String>,
    /// How many workflows an earlier job for that target has kept.
    known_unfit: u64,
}

/// The workflows of one type that are pinned to one version.
#[derive(Serialize, Deserialize)]
struct Cohort {
    event_type: EventType,
    digest: String,
    /// `None` leaves the choice to the first batch.
    mode: Option<MoveMode>,
}

#[derive(Default, Serialize, Deserialize)]
struct Cursor {
    cohort: usize,
    after: Option<String>,
    mode: Option<MoveMode>,
    done: u64,
    totals: MoveTotals,
}

/// Submits the job for a switch, unless another host has done so or no workflow needs it.
pub(super) async fn submit(
    jobs: &Jobs,
    state: &SharedState,
    endpoint: &EndpointName,
    switch: &Switch,
    release: &Release,
) -> Result<(), Error> {
    let Some(target) = release.versions.values().find(|it| Some(&it.digest) == switch.target.as_ref()) else {
        return Ok(());
    };
    let hash = |value: Value| Digest::of(value.to_string().as_bytes()).to_string();
    let id = format!("move-{:.16}", hash(json!([endpoint, switch])));
    let key = format!("{LAST_JOBS}{}", hash(json!([endpoint, switch.handler])));
    let (last, key_version) = state.get::<LastJob>(&key).await?;
    if last.as_ref().is_some_and(|last| last.id == id) {
        return Ok(());
    }
    let (moves, _) = VersionMoves::read(&**state.store(), endpoint).await?;
    let mut groups = state.store().workflow_groups(&unmoved(endpoint, &target.digest, &moves)).await?;
    groups.retain(|it| target.workflows.iter().any(|definition| definition.event_type == it.group.event_type));
    let pending: u64 = groups.iter().filter(|it| it.group.unfit != switch.target).map(|it| it.count).sum();
    // A shadow trial or a purge changes the revision, but the workflows that did not fit still do not.
    let live_target = switch.target.clone().filter(|_| release.canary().is_none());
    let mut known_unfit = 0;
    if let Some(last) = last.filter(|last| live_target.is_some() && last.live_target == live_target) {
        let result = jobs.result::<MoveResult>(&last.id).await?;
        known_unfit = result.filter(|it| !it.is_superseded).map_or(last.known_unfit, |it| it.kept);
    }
    let last = LastJob { id: id.clone(), live_target, known_unfit };
    if pending <= known_unfit {
        return state.compare_and_set(&key, key_version, &last, None).await.map(drop);
    }
    let total = Some(groups.iter().map(|it| it.count).sum());
    let request = MoveRequest {
        endpoint: endpoint.clone(),
        switch: switch.clone(),
        target: target.digest.clone(),
        cohorts: cohorts(groups, release),
    };
    let job = NewJob {
        id,
        kind: KIND.into(),
        by: "sprag".into(),
        endpoint: Some(endpoint.clone()),
        request: json!(request),
        total,
        ..NewJob::default()
    };
    jobs.submit(job).await?;
    state.compare_and_set(&key, key_version, &last, None).await.map(drop)
}

/// A failed workflow moves when it is resubmitted.
fn unmoved(endpoint: &EndpointName, target: &str, moves: &VersionMoves) -> WorkflowQuery {
    let newest_like =
        |moved: &VersionMove| moves.0.iter().find(|it| it.event_type == moved.event_type && it.from == moved.from);
    let completed =
        VersionMoves(moves.0.iter().filter_map(newest_like).filter(|moved| moved.to == target).cloned().collect());
    WorkflowQuery {
        endpoints: vec![endpoint.clone()],
        statuses: vec![WorkflowStatus::Waiting, WorkflowStatus::Running, WorkflowStatus::Failing],
        except_digest: Some(target.to_owned()),
        moves: BTreeMap::from([(endpoint.clone(), completed)]),
        ..WorkflowQuery::default()
    }
}

fn cohorts(groups: Vec<GroupCount>, release: &Release) -> Vec<Cohort> {
    let mut sizes: BTreeMap<_, u64> = BTreeMap::new();
    for GroupCount { group, count, .. } in groups {
        if let Some(digest) = group.digest {
            *sizes.entry((group.event_type, digest)).or_default() += count;
        }
    }
    let outdated = release.kept_for_workflows();
    let mut cohorts = Vec::new();
    for ((event_type, digest), size) in sizes {
        // An outdated version can be purged only when no record names it, and a canary serves only some sessions.
        let is_recent = release.number_of(&digest).is_some_and(|number| !outdated.contains(&number));
        let may_share = size > u64::from(BATCH) && is_recent && release.canary().is_none();
        cohorts.push(Cohort { event_type, digest, mode: (!may_share).then_some(MoveMode::Individual) });
    }
    cohorts
}

pub(super) struct MoveWorker<'a> {
    pub(super) state: &'a SharedState,
    pub(super) router: &'a VersionRouter,
    pub(super) status: &'a StatusBoard,
    pub(super) directory: &'a EndpointDirectory,
    /// Notified when a job has moved its workflows.
    pub(super) finished: Notify,
}

#[async_trait]
impl JobWorker for MoveWorker<'_> {
    fn can_run(&self, job: &Job) -> bool {
        if job.kind != KIND {
            return false;
        }
        // `work` reports an unreadable request, and ends a superseded job.
        let Ok(request) = MoveRequest::deserialize(&job.request) else { return true };
        self.directory.now().since(job.updated_at) > HOST_WAIT
            || self.is_superseded(&request.switch)
            || self.serving_endpoint(&request).is_some()
    }

    async fn work(&self, run: &JobRun) -> Result<Value, JobError> {
        let request: MoveRequest = run.request()?;
        let mut cursor: Cursor = run.cursor()?.unwrap_or_default();
        while let Some(cohort) = request.cohorts.get(cursor.cohort) {
            let Some(endpoint) = self.serving_endpoint(&request) else {
                if self.is_superseded(&request.switch) {
                    break;
                }
                if self.directory.now().since(run.job().created_at) > HOST_WAIT {
                    let text = "no host serves the job's endpoint and version; its workflows move when they wake";
                    return Err(JobError::Failed(text.to_owned()));
                }
                return Err(JobError::Retry("the host has stopped serving the job's version".to_owned()));
            };
            self.move_batch(endpoint, &request, cohort, &mut cursor).await?;
            // Workflows also leave a cohort by their own turns.
            let expected = run.job().progress.total.filter(|_| cursor.cohort < request.cohorts.len());
            run.save(&cursor, Progress { done: cursor.done, total: expected.max(Some(cursor.done)) }).await?;
        }
        let is_superseded = cursor.cohort < request.cohorts.len();
        let MoveTotals { moved, kept, first_difference } = cursor.totals;
        if moved + kept > 0 {
            tracing::info!(
                endpoint = %request.endpoint,
                moved,
                kept,
                first_difference,
                "replayed the waiting workflows; those that do not fit the serving version keep their own"
            );
        }
        self.finished.notify_one();
        Ok(json!(MoveResult { moved, kept, is_superseded }))
    }
}

impl MoveWorker<'_> {
    fn is_superseded(&self, switch: &Switch) -> bool {
        self.status.record().get(&switch.handler).is_some_and(|release| release.revision > switch.revision)
    }

    /// `None` unless this host serves the job's version at its endpoint.
    fn serving_endpoint(&self, request: &MoveRequest) -> Option<&EndpointConfig> {
        let is_current = current_switches(&self.status.applied(), self.directory.now()).contains(&request.switch);
        self.directory.endpoints().iter().find(|endpoint| is_current && endpoint.name == request.endpoint)
    }

    /// After a shared move, a turn can need the pinned version to prove the order of hash maps. By then an operator may
    /// have revoked the grants that the target does not need.
    async fn stays_loadable(&self, request: &MoveRequest, cohort: &Cohort) -> Result<bool, Error> {
        let name = &request.switch.handler;
        let pinned = &self.router.pinned;
        match (pinned.get(name, &cohort.digest).await, pinned.get(name, &request.target).await) {
            (Ok(own), Ok(target)) => Ok(own.loads_with_grants_of(&target)),
            (Err(VersionError::Store(text)), _) | (_, Err(VersionError::Store(text))) => Err(Error::Unavailable(text)),
            _ => Ok(false),
        }
    }

    async fn move_batch(
        &self,
        config: &EndpointConfig,
        request: &MoveRequest,
        cohort: &Cohort,
        cursor: &mut Cursor,
    ) -> Result<(), Error> {
        let target = &request.target;
        let (moves, _) = VersionMoves::read(&*config.store, &config.name).await?;
        let query = WorkflowQuery {
            event_type: Some(cohort.event_type.clone()),
            digest: Some(cohort.digest.clone()),
            ..unmoved(&config.name, target, &moves)
        };
        let page = config.store.workflow_records(&query, &Page { after: cursor.after.take(), limit: BATCH }).await?;
        let mut records = Vec::new();
        for row in page.items {
            records.push(WorkflowRecords(config).decode(row.key, Some(row.stored))?);
        }
        cursor.done += records.len() as u64;
        cursor.after = page.next;
        cursor.mode = cursor.mode.or(cohort.mode);
        if cursor.mode.is_none() && !self.stays_loadable(request, cohort).await? {
            cursor.mode = Some(MoveMode::Individual);
        }
        let busy_until = &|| self.directory.now_at(config).after(QUIET_TIME);
        let batch = WorkflowMove { config, handlers: self.router, target, earlier_moves: &moves, busy_until };
        batch.run(records, &mut cursor.mode, &mut cursor.totals).await?;
        if cursor.after.is_some() {
            return Ok(());
        }
        cursor.cohort += 1;
        if cursor.mode.take() == Some(MoveMode::Shared) && self.serving_endpoint(request).is_some() {
            let moved = VersionMove {
                event_type: cohort.event_type.clone(),
                from: cohort.digest.clone(),
                handler: request.switch.handler.clone(),
                to: target.clone(),
            };
            usage::add_move(self.state, &config.name, &moved).await?;
        }
        Ok(())
    }
}
