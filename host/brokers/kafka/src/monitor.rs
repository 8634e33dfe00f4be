//! Watches a source on every host, whether it is being read, paused or left to another host.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_api::offsets::{OffsetChange, Seek, SourceOffsets};
use sprag_core::ids::SessionId;
use sprag_core::{ids::EventId, message::Message, run::Version};
use sprag_store::Store;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{debug, info, warn};

use crate::{
    client::{GroupMembers, Partition, TopicClient, TopicState},
    error::Error,
    keys::store::KeyStore,
    mapping,
    naming::{KeyFormat, Naming},
    options::SourceOptions,
    problem::Problem,
    report::report,
    seek,
    survey::Survey,
    takeover::{self, Takeover},
    topic::TrackedTopic,
    transactions::OpenTransactions,
    unfinished::Backlog,
};

pub(crate) const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
/// How often a group that was taken over is checked for members, and gets new offsets. Kafka refuses Sprag's commits
/// once a consumer has joined, so that consumer repeats the work of up to two intervals.
const GROUP_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a scan for unfinished records, as a multiple of its duration.
const SCAN_PAUSE: u32 = 10;
const MAX_SCAN_PAUSE: Duration = Duration::from_secs(10);
/// A reader starts again one interval after an error, so a lasting error stays in the report.
const READ_ERROR_SHOWN: Duration = SURVEY_INTERVAL.saturating_mul(3);
/// Also covers the timeout of the next request. A reader that gets its schemas clears the error sooner.
const REGISTRY_ERROR_SHOWN: Duration = Duration::from_secs(20);

/// What the holder of the lease should be reading.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Assignment {
    pub(crate) revision: u64,
    pub(crate) partitions: BTreeSet<Partition>,
    /// Of the whole topic.
    pub(crate) partition_count: Partition,
}

impl Assignment {
    pub(crate) fn replaces(&self, current: &Self) -> bool {
        self.revision >= current.revision && self != current
    }
}

struct LastScan {
    /// Of the position.
    version: Version,
    offsets: BTreeMap<Partition, i64>,
    at: Instant,
    changed_at: Instant,
}

impl LastScan {
    /// An endpoint that makes no progress is scanned only as often as it is surveyed.
    fn is_current(&self, version: Version) -> bool {
        self.version == version && self.changed_at.elapsed() > SURVEY_INTERVAL && self.at.elapsed() < SURVEY_INTERVAL
    }
}

pub struct Monitor {
    pub(crate) topic: TrackedTopic,
    pub(crate) keys: KeyStore,
    pub(crate) assignment: watch::Sender<Assignment>,
    /// The endpoint's first topic, and its assignment.
    pub(crate) first_topic: OnceLock<(String, watch::Receiver<Assignment>)>,
    takeover: Takeover,
    is_taken_over: AtomicBool,
    /// Why the offsets of a group that was taken over do not advance.
    progress_error: Mutex<Option<Error>>,
    transactions: Mutex<OpenTransactions>,
    /// From the stored position, for callers that cannot wait for the store.
    has_decoded_sessions: Mutex<Option<bool>>,
    /// Whether this host holds the lease, and so commits to the consumer group.
    pub(crate) is_active: AtomicBool,
    /// `None` until the first survey has ended.
    latest: Mutex<Option<SourceOffsets>>,
    read_error: Mutex<Option<(Instant, Error)>>,
    /// Why the last survey could not reach Kafka.
    outage: watch::Sender<Option<Error>>,
    /// Keeps an older survey from overwriting the report and the commit of a newer one.
    surveying: tokio::sync::Mutex<()>,
}

impl Monitor {
    /// `store` is the engine's.
    pub fn new(options: SourceOptions, client: Arc<dyn TopicClient>, store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self {
            keys: KeyStore::new(Arc::clone(&store)),
            topic: TrackedTopic::new(options, client, store),
            assignment: watch::Sender::default(),
            first_topic: OnceLock::new(),
            takeover: Takeover::default(),
            is_taken_over: AtomicBool::new(false),
            progress_error: Mutex::new(None),
            transactions: Mutex::default(),
            has_decoded_sessions: Mutex::new(None),
            is_active: AtomicBool::new(false),
            latest: Mutex::new(None),
            read_error: Mutex::new(None),
            outage: watch::Sender::new(None),
            surveying: tokio::sync::Mutex::new(()),
        })
    }

    pub fn options(&self) -> &SourceOptions {
        &self.topic.options
    }

    /// The result of the last survey. Before the first one, it has no partitions and no problems.
    pub fn report(&self) -> SourceOffsets {
        self.latest.lock().clone().unwrap_or_else(|| report(self.options(), None, &[]))
    }

    /// How a session's name relates to its key. Keys that may be encoded count as such until a record has been read.
    pub fn session_format(&self) -> KeyFormat {
        let options = self.options();
        let known = *self.has_decoded_sessions.lock();
        let is_decoded = match options.session_from {
            Some(_) => known.unwrap_or(options.partitions.is_some()),
            None => options.key_format.is_some() || known != Some(false),
        };
        if is_decoded && options.may_decode_keys() {
            options.key_format.unwrap_or(KeyFormat::Decoded)
        } else {
            KeyFormat::Raw
        }
    }

    /// [`Self::session_format`] if the source is a cell's, else `Raw`.
    pub fn cell_format(&self) -> KeyFormat {
        if self.options().partitions.is_some() { self.session_format() } else { KeyFormat::Raw }
    }

    /// False if the settings, or with only a registry the records so far, show that no session is a decoded key.
    pub fn may_decode_sessions(&self) -> bool {
        let options = self.options();
        let is_expected = options.key_format.is_some() || options.is_from_kafka_connect();
        options.may_decode_keys() && (is_expected || *self.has_decoded_sessions.lock() != Some(false))
    }

    /// Fails if the topic has numeric keys, and none of them is this session.
    pub fn check_number(&self, session: &SessionId) -> Result<(), String> {
        let format = self.session_format();
        if matches!(format, KeyFormat::Raw | KeyFormat::Decoded)
            || mapping::numeric_key(session.as_str(), format).is_some()
        {
            return Ok(());
        }
        let SourceOptions { endpoint, topic, .. } = self.options();
        Err(format!("the session is not a number of the `key_format` with which {endpoint} reads {topic:?}"))
    }

    /// Why a cell cannot publish a session's text to this topic.
    pub fn explain_unknown_key(&self) -> String {
        let SourceOptions { endpoint, topic, .. } = self.options();
        format!(
            "the session's Kafka key is unknown, because {endpoint} decodes the keys of {topic:?}, and its text could \
             reach another cell. Set the property `kafka.key_session` to the session, and `kafka.key` to the key \
             unless that is the same text. If all keys are plain text, set the source's `key_format = \"raw\"`"
        )
    }

    pub(crate) async fn announce_keys(&self) -> Result<(), Error> {
        Ok(self.keys.announce(self.options(), self.may_decode_sessions().then(|| self.session_format())).await?)
    }

    /// Prepares [`Self::session_format`] and the publishers without waiting for Kafka.
    pub async fn load_naming(&self) -> Result<(), Error> {
        if self.options().may_decode_keys()
            && let (Some(position), _) = self.topic.positions.load().await?
        {
            self.note_naming(position.naming);
        }
        self.announce_keys().await
    }

    pub(crate) fn note_naming(&self, naming: Naming) {
        let keeps_raw_keys = self.options().session_from.is_none() && naming.decodes_keys == Some(false);
        let mut known = self.has_decoded_sessions.lock();
        // A survey can be older than the reader's last batch.
        *known = if keeps_raw_keys { Some(false) } else { naming.has_decoded_sessions.max(*known) };
    }

    /// The partition of a session's records, if another cell reads it. Asks Kafka only if no host ever has.
    pub async fn foreign_partition(&self, session: &SessionId) -> Result<Option<Partition>, Error> {
        if self.options().partitions.is_none() {
            return Ok(None);
        }
        let mut count = self.assignment.borrow().partition_count;
        if count == 0 {
            count = match self.topic.positions.load().await?.0 {
                Some(position) => position.initial_partitions,
                None => self.topic.survey().await?.position.initial_partitions,
            };
        }
        let partition = (count > 0).then(|| self.topic.client.partition_of(&mapping::session_key(session), count));
        Ok(partition.filter(|partition| !self.options().includes(*partition)))
    }

    /// Must finish before the monitor and the handlers run. `hold` gets the reason why handlers must wait, or `None`.
    pub async fn attach(
        &self,
        backlog: Backlog,
        hold: impl Fn(Option<String>) + Send + Sync + 'static,
    ) -> Result<(), Error> {
        self.topic.backlog.get_or_init(|| backlog);
        let is_taken_over = self.takeover.attach(&self.topic, Box::new(hold)).await?;
        self.is_taken_over.store(is_taken_over, Relaxed);
        Ok(())
    }

    /// Whether Sprag has replaced another consumer of the group.
    pub fn is_taken_over(&self) -> bool {
        self.is_taken_over.load(Relaxed)
    }

    /// Whether the message is a record that, according to a seek, another consumer has processed.
    pub fn is_superseded(&self, message: &Message) -> bool {
        self.takeover.is_superseded(&self.options().topic, message)
    }

    /// The failed and handed-off events of such records.
    pub async fn superseded_events(&self) -> Result<Vec<EventId>, Error> {
        let (Some(position), _) = self.topic.positions.load().await? else { return Ok(Vec::new()) };
        if !position.jumps.has_superseded() {
            return Ok(Vec::new());
        }
        self.topic.scan(&position, &TopicState::default()).superseded_events().await
    }

    /// Surveys the source until `shutdown` completes.
    #[inline(never)]
    pub fn run(self: Arc<Self>, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = shutdown => {}
                () = self.watch_topic() => {}
                () = self.watch_members() => {}
                () = self.follow_progress() => {}
            }
        })
    }

    async fn watch_topic(&self) {
        loop {
            self.refresh().await;
            sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Kafka tells only a group's members that a consumer has joined, so this polls.
    async fn watch_members(&self) {
        loop {
            sleep(GROUP_INTERVAL).await;
            if self.takeover.members().is_some_and(|members| members != GroupMembers::Reading) {
                match self.topic.client.group_members().await {
                    Ok(GroupMembers::Reading) => {
                        self.takeover.set_hold(true, self.options());
                        self.refresh().await;
                    }
                    Ok(_) => {}
                    Err(error) => debug!(%error, "cannot list the group's members"),
                }
            }
        }
    }

    async fn follow_progress(&self) {
        let mut last = None;
        loop {
            let mut result = Ok(Duration::ZERO);
            if self.is_active.load(Relaxed) && self.takeover.members() == Some(GroupMembers::Absent) {
                result = self.commit_progress(&mut last).await;
            }
            let pause = result.as_ref().map_or(SURVEY_INTERVAL, |scan| *scan * SCAN_PAUSE);
            *self.progress_error.lock() = result.err();
            sleep(pause.clamp(GROUP_INTERVAL, MAX_SCAN_PAUSE)).await;
        }
    }

    /// Returns the duration of the scan.
    async fn commit_progress(&self, last: &mut Option<LastScan>) -> Result<Duration, Error> {
        let Some(mut survey) = self.takeover.current_survey(&self.topic).await? else { return Ok(Duration::ZERO) };
        if last.as_ref().is_some_and(|last| last.is_current(survey.version)) {
            return Ok(Duration::ZERO);
        }
        let began = Instant::now();
        let wanted = self.takeover.scan(&self.topic, &survey).await?;
        let took = began.elapsed();
        if !survey.facts(self.options()).outdated_commits(&wanted).is_empty() {
            let _surveying = self.surveying.lock().await;
            takeover::commit_progress(&self.topic, &mut survey, &wanted).await?;
        }
        let unchanged = last.as_ref().filter(|last| last.version == survey.version && last.offsets == wanted);
        let changed_at = unchanged.map_or(began, |last| last.changed_at);
        *last = Some(LastScan { version: survey.version, offsets: wanted, at: began, changed_at });
        Ok(took)
    }

    /// Makes the offsets of a group that was taken over exact, once this host's handlers have stopped.
    pub async fn commit_at_shutdown(&self) -> Result<(), Error> {
        let _surveying = self.surveying.lock().await;
        // The second round repairs the first, if that has replaced the newer commit of another host that is stopping.
        for _ in 0..2 {
            let mut survey = self.topic.survey().await?;
            if !survey.group.is_taken_over || !survey.position.belongs_to(&survey.topic) {
                break;
            }
            let wanted = self.takeover.scan(&self.topic, &survey).await?;
            if !takeover::commit_progress(&self.topic, &mut survey, &wanted).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the partitions' old and new offsets.
    pub async fn seek(&self, request: &Seek) -> sprag_api::Result<Vec<OffsetChange>> {
        let changes = seek::seek(&self.topic, request).await?;
        if !request.dry_run {
            *self.read_error.lock() = None;
            self.refresh().await;
        }
        Ok(changes)
    }

    /// The first step of a hand-over. No batch is stored after it, on any host. Returns false if that was already so.
    pub async fn stop_reading(&self) -> sprag_api::Result<bool> {
        self.survey_for_hand_over().await?;
        loop {
            let (mut position, version) = seek::load_position(&self.topic).await?;
            if position.is_handed_over {
                return Ok(false);
            }
            position.is_handed_over = true;
            if self.topic.positions.revise(position, version).await? {
                return Ok(true);
            }
        }
    }

    /// The second step of a hand-over. It keeps the progress that the other consumer has already made.
    pub async fn commit_final_offsets(&self) -> sprag_api::Result<()> {
        // Waits for a commit that this host has begun with earlier offsets.
        self.refresh().await;
        let survey = self.survey_for_hand_over().await?;
        let wanted = self.takeover.scan(&self.topic, &survey).await?;
        let _surveying = self.surveying.lock().await;
        // The scan can have taken long.
        let survey = self.survey_for_hand_over().await?;
        let outdated = survey.facts(self.options()).outdated_commits(&wanted);
        Ok(self.topic.commit(&survey, &outdated).await?)
    }

    /// Fails if the stored offsets are not those of the current log, or if the handlers cannot finish the records.
    async fn survey_for_hand_over(&self) -> sprag_api::Result<Survey> {
        let mut survey = self.topic.survey().await?;
        // That problem would hide the others.
        survey.position.is_handed_over = false;
        for problem in survey.assess(self.options()).problems {
            if problem.invalidates_offsets() {
                return Err(sprag_api::Error::Conflict(problem.text(self.options())));
            }
        }
        if survey.facts(self.options()).holds_handlers() {
            return Err(sprag_api::Error::Conflict(takeover::hold_reason(self.options())));
        }
        Ok(survey)
    }

    /// In a cell, a key has the same partition in two topics only if they have equally many.
    fn unequal_partitions(&self, count: Partition) -> Option<Problem> {
        let (topic, assignment) = self.first_topic.get().filter(|_| self.options().partitions.is_some())?;
        let other = assignment.borrow().partition_count;
        (count > 0 && other > 0 && count != other).then(|| Problem::UnequalPartitions(topic.clone()))
    }

    async fn commit(&self, survey: &Survey, owned: &BTreeSet<Partition>) -> Result<(), Error> {
        let expired = survey.facts(self.options()).expired_claims();
        if !expired.is_empty() && !owned.is_empty() && survey.members == GroupMembers::Absent {
            self.topic.client.commit(expired).await?;
        }
        self.topic.renew_claims(survey, owned).await?;
        self.progress_error.lock().clone().map_or(Ok(()), Err)
    }

    pub(crate) fn report_read_error(&self, error: Error) {
        *self.read_error.lock() = Some((Instant::now(), error));
    }

    pub(crate) fn clear_registry_error(&self) {
        self.read_error.lock().take_if(|(_, error)| matches!(error, Error::Registry(_)));
    }

    pub(crate) fn outage(&self) -> Option<Error> {
        self.outage.borrow().clone()
    }

    pub(crate) async fn until_outage(&self) -> Error {
        let mut changes = self.outage.subscribe();
        let outage = changes.wait_for(Option::is_some).await.ok().and_then(|outage| outage.clone());
        outage.expect("the monitor owns the sender")
    }

    pub(crate) async fn refresh(&self) {
        let _surveying = self.surveying.lock().await;
        let options = self.options();
        let surveyed = self.topic.survey().await;
        let is_outage = |error: &&Error| matches!(error, Error::Unreachable(_) | Error::LoginRefused(_));
        self.outage.send_replace(surveyed.as_ref().err().filter(is_outage).cloned());
        let survey = match surveyed {
            Ok(survey) => survey,
            Err(error) => return self.publish(report(options, None, &[Problem::Failed(error)])),
        };
        self.note_naming(survey.position.naming);
        self.takeover.observe(&survey, options);
        self.is_taken_over.store(survey.group.is_taken_over, Relaxed);
        let assessment = survey.assess(options);
        let partitions = &assessment.readable | &assessment.unassigned;
        let partition_count = assessment.partition_count;
        self.assignment.send_replace(Assignment { revision: survey.position.revision, partitions, partition_count });
        let mut problems = assessment.problems;
        // The survey explains most read errors better.
        if !problems.iter().any(|problem| problem.describe(options).stops_reading) {
            let recent = self.read_error.lock().clone().filter(|(at, error)| {
                at.elapsed() < if matches!(error, Error::Registry(_)) { REGISTRY_ERROR_SHOWN } else { READ_ERROR_SHOWN }
            });
            problems.extend(recent.map(|(_, error)| Problem::Failed(error)));
        }
        problems.extend(self.transactions.lock().observe(&survey, options));
        problems.extend(self.unequal_partitions(partition_count));
        if self.is_active.load(Relaxed)
            && let Err(error) = self.commit(&survey, &assessment.owned).await
        {
            problems.push(Problem::CommitFailed(error));
        }
        self.publish(report(options, Some(&survey), &problems));
    }

    /// Logs only changes, so that a long outage does not fill the log.
    fn publish(&self, current: SourceOffsets) {
        let previous = self.latest.lock().replace(current.clone()).map(|it| it.problems).unwrap_or_default();
        let endpoint = &current.endpoint;
        for problem in current.problems.iter().filter(|problem| !previous.contains(problem)) {
            warn!(%endpoint, "{}", problem.text);
        }
        if current.problems.is_empty() && !previous.is_empty() {
            info!(%endpoint, topic = current.topic, "the source on Kafka has recovered");
        }
    }
}
