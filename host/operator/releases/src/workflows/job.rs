//! The stored job that moves an endpoint's waiting workflows to one version.
//!
//! Rewriting every record would cost as much as starting the workflows. A large cohort therefore gets one shared
//! [`VersionMove`] once all its workflows are replayed, and their records keep the version that is pinned in them.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sprag_api::shared::SharedState;
use sprag_core::{
    ids::{Digest, EndpointName, EventType},
    time::Timestamp,
    workflow::{StoredWorkflow, WorkflowStatus},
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
/// A version stays stored, and each job loads it, while records pin it. So only this many share moves: those with the
/// most workflows. A deployment adds one version, and therefore rewrites the records of the least used one.
const SHARING_VERSIONS: usize = 20;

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
    /// The cohort's workflows that started later are done.
    started_by: Option<Timestamp>,
    /// A position among workflows with one start time. It is not stored: an erasure would miss its session id.
    #[serde(skip)]
    after: Option<String>,
    mode: Option<MoveMode>,
    done: u64,
    totals: MoveTotals,
}

impl Cursor {
    /// Leaves the records with the page's last start time to the next batch, so that this time alone is the position.
    fn cut_at_start_time(&mut self, records: &mut Vec<StoredWorkflow>) {
        let started_at = |stored: &StoredWorkflow| stored.workflow.as_ref().map(|workflow| workflow.started_at);
        let last = records.last().and_then(started_at);
        if records.first().and_then(started_at) != last {
            records.retain(|stored| started_at(stored) != last);
            self.started_by = last;
            self.after = None;
        }
    }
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
    let mut versions: BTreeMap<_, u64> = BTreeMap::new();
    for GroupCount { group, count, .. } in groups {
        if let Some(digest) = group.digest {
            *versions.entry(digest.clone()).or_default() += count;
            *sizes.entry((group.event_type, digest)).or_default() += count;
        }
    }
    let mut most_used = Vec::from_iter(versions.keys());
    most_used.sort_by_key(|digest| Reverse(versions[*digest]));
    most_used.truncate(SHARING_VERSIONS);
    let mut cohorts = Vec::new();
    for ((event_type, digest), size) in sizes {
        // A canary serves only some sessions.
        let may_share = size > u64::from(BATCH) && most_used.contains(&&digest) && release.canary().is_none();
        cohorts.push(Cohort { event_type, digest, mode: (!may_share).then_some(MoveMode::Individual) });
    }
    cohorts
}

/// An error about a record can name its session. An erasure would miss that in the failed job, so it is only logged.
fn without_session(error: Error) -> JobError {
    match JobError::from(error) {
        JobError::Failed(error) => {
            tracing::warn!(error, "cannot move a batch of waiting workflows");
            let text = "cannot read or write a workflow; see the host's log. The other workflows move when they wake";
            JobError::Failed(text.to_owned())
        }
        other => other,
    }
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
            self.move_batch(endpoint, &request, cohort, &mut cursor).await.map_err(without_session)?;
            if cursor.after.is_some() {
                continue;
            }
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
            started_by: cursor.started_by,
            ..unmoved(&config.name, target, &moves)
        };
        let page = config.store.workflow_records(&query, &Page { after: cursor.after.take(), limit: BATCH }).await?;
        let mut records = Vec::new();
        for row in page.items {
            records.push(WorkflowRecords(config).decode(row.key, Some(row.stored))?);
        }
        let is_last = page.next.is_none();
        cursor.after = page.next;
        cursor.mode = cursor.mode.or(cohort.mode);
        if cursor.mode.is_none() && !self.stays_loadable(request, cohort).await? {
            cursor.mode = Some(MoveMode::Individual);
        }
        // The batch that chooses the mode needs its whole sample.
        if !is_last && cursor.mode.is_some() {
            cursor.cut_at_start_time(&mut records);
        }
        cursor.done += records.len() as u64;
        let busy_until = &|| self.directory.now_at(config).after(QUIET_TIME);
        let batch = WorkflowMove { config, handlers: self.router, target, earlier_moves: &moves, busy_until };
        batch.run(records, &mut cursor.mode, &mut cursor.totals).await?;
        if !is_last {
            return Ok(());
        }
        // A batch skips its workflows once another version serves, so the cohort is then unfinished.
        if self.serving_endpoint(request).is_none() {
            return Ok(());
        }
        cursor.cohort += 1;
        cursor.started_by = None;
        if cursor.mode.take() == Some(MoveMode::Shared) {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprag_core::{
        run::Version,
        workflow::{Definition, keys},
    };
    use sprag_store::memory::MemoryStore;

    use super::*;
    use crate::record::StoredVersion;

    const ENDPOINT: &str = "orders";

    async fn add_waiting(state: &SharedState, digest: &str, count: u32) {
        let records = SharedState::in_namespace(Arc::clone(state.store()), ENDPOINT);
        for number in 0..count {
            let session = format!("{digest}-{number}");
            let record = json!({
                "event_type": "Order", "session": session, "secret": "", "ids": 0, "phase": "running", "hops": 0,
                "signals": {}, "operations": {}, "started_at": 0, "clock": 0, "status_since": 0, "format": 1,
                "version": { "handler": "orders", "digest": digest, "receives": [] },
                "journal": {
                    "parts": 0, "tail": [], "tail_bytes": 0, "entries": 0, "bytes": 0, "operations": 0,
                    "is_behind": false,
                },
            });
            let key = keys::record(&session.as_str().into(), &keys::slot(&"Order".into()));
            records.compare_and_set(&key, Version::default(), &record, None).await.expect("the record is stored");
        }
    }

    /// Returns the job that the switch has submitted.
    async fn switch_to(state: &SharedState, digest: &str, revision: u64) -> Option<Job> {
        let workflows = vec![Definition { event_type: "Order".into(), receives: Vec::new() }];
        let mut release = Release::default();
        release.add(StoredVersion { digest: digest.to_owned(), workflows, ..StoredVersion::default() });
        let target = Some(digest.to_owned());
        let switch = Switch { handler: "orders".into(), revision, serving: target.clone(), target };
        let jobs = Jobs::new(Arc::clone(state.store()), None);
        submit(&jobs, state, &ENDPOINT.into(), &switch, &release).await.expect("the store answers");
        jobs.list().await.expect("the store answers").into_iter().find(|job| job.request["switch"] == json!(switch))
    }

    #[test]
    fn only_the_least_used_version_has_its_records_rewritten() {
        sprag_clock::simulate(1, async {
            let state = SharedState::new(Arc::new(MemoryStore::new()));
            for number in 0..=SHARING_VERSIONS {
                add_waiting(&state, &format!("v{number}"), if number == 7 { BATCH + 1 } else { BATCH + 2 }).await;
            }
            let request = MoveRequest::deserialize(switch_to(&state, "new", 1).await.unwrap().request).unwrap();
            let rewritten = request.cohorts.iter().filter(|cohort| cohort.mode == Some(MoveMode::Individual));
            assert_eq!(Vec::from_iter(rewritten.map(|cohort| cohort.digest.as_str())), ["v7"]);
        });
    }

    #[test]
    fn unfit_workflows_are_not_replayed_again_for_the_same_target() {
        sprag_clock::simulate(1, async {
            let state = SharedState::new(Arc::new(MemoryStore::new()));
            add_waiting(&state, "a", 2).await;
            for (revision, is_superseded) in [(1, true), (2, false)] {
                let job = switch_to(&state, "b", revision).await.unwrap();
                let result = MoveResult { moved: 0, kept: 2, is_superseded };
                state.set(&format!("job/result/{}", job.id), &result, HOST_WAIT).await.unwrap();
            }
            assert_eq!(switch_to(&state, "b", 3).await, None);
            assert_eq!(switch_to(&state, "b", 4).await, None);
            assert!(switch_to(&state, "c", 5).await.is_some());
        });
    }

    #[test]
    fn a_rollback_to_an_earlier_target_moves_the_workflows_again() {
        sprag_clock::simulate(1, async {
            let state = SharedState::new(Arc::new(MemoryStore::new()));
            let endpoint = EndpointName::from(ENDPOINT);
            add_waiting(&state, "a", 1).await;
            for to in ["b", "c"] {
                let moved = VersionMove {
                    event_type: "Order".into(),
                    from: "a".into(),
                    handler: "orders".into(),
                    to: to.into(),
                };
                usage::add_move(&state, &endpoint, &moved).await.unwrap();
            }
            assert_eq!(switch_to(&state, "c", 1).await, None);
            assert!(switch_to(&state, "b", 2).await.is_some());

            // The pinned version ends its moves when it is live again, but not as a canary.
            for (serving, expected) in [("b", 2), ("a", 0)] {
                let switch = Switch {
                    handler: "orders".into(),
                    revision: 3,
                    serving: Some(serving.into()),
                    target: Some("a".into()),
                };
                usage::remove_stale_moves(&state, &endpoint, &[switch]).await.unwrap();
                let (VersionMoves(moves), _) = VersionMoves::read(&**state.store(), &endpoint).await.unwrap();
                assert_eq!(moves.len(), expected);
            }
        });
    }
}
