//! An endpoint's topic together with its stored position: surveys them, and gives partitions their first cursor.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use sprag_store::Store;
use tokio::{sync::OnceCell, time::sleep};
use tracing::{debug, info};

use crate::{
    assessment::{Assessment, position_under_other_name},
    claim::Claim,
    client::{GroupMembers, Partition, TopicClient, TopicState},
    commit_history::CommitHistory,
    error::Error,
    known_cells::KnownCells,
    mirror,
    options::{SourceOptions, StartPosition},
    partitions::PartitionSet,
    position::{Cursor, Position, PositionStore},
    survey::Survey,
    unfinished::{Backlog, Scan},
};

const CLAIM_SETTLES: Duration = Duration::from_secs(3);

pub(crate) struct TrackedTopic {
    pub(crate) options: SourceOptions,
    pub(crate) client: Arc<dyn TopicClient>,
    pub(crate) positions: PositionStore,
    pub(crate) commit_history: CommitHistory,
    pub(crate) backlog: OnceLock<Backlog>,
    known_cells: KnownCells,
    /// Set once this host has looked for a position under another name.
    renaming_checked: OnceCell<()>,
}

impl TrackedTopic {
    pub(crate) fn new(options: SourceOptions, client: Arc<dyn TopicClient>, store: Arc<dyn Store>) -> Self {
        let known_cells = KnownCells::new(Arc::clone(&store), &options);
        Self {
            commit_history: CommitHistory::new(Arc::clone(&store), &options),
            positions: PositionStore::new(store, &options),
            backlog: OnceLock::new(),
            known_cells,
            renaming_checked: OnceCell::new(),
            options,
            client,
        }
    }

    /// Stores a position without cursors if there is none.
    pub(crate) async fn survey(&self) -> Result<Survey, Error> {
        loop {
            let (earlier, _) = self.positions.load().await?;
            let (topic, uncommitted) = tokio::join!(biased; self.client.describe(), self.client.describe_uncommitted());
            let mut topic = topic?;
            let uncommitted = uncommitted?;
            self.renaming_checked.get_or_try_init(|| self.follow_renaming(&topic)).await?;
            // Before the offsets, so that they include the last commit of a member that has left.
            let members = self.client.group_members().await?;
            let committed = self.client.group_offsets(topic.partitions.keys().copied().collect()).await?;
            // A seek changes the position first, so the position must not be the older of these two.
            let (group, group_version) = self.commit_history.load().await?;
            let (position, version) = self.positions.load().await?;
            let (Some(earlier), Some(position)) = (earlier, position) else {
                self.create_position(&topic).await?;
                continue;
            };
            extend_ends(&mut topic, &earlier, &position);
            let known_cells = BTreeMap::new();
            let expired_commits = BTreeSet::new();
            let mut survey = Survey {
                topic,
                uncommitted,
                members,
                known_cells,
                committed,
                expired_commits,
                group,
                position,
                version,
            };
            survey.known_cells = self.known_cells.update(&survey, &self.options).await?;
            if let Some(updated) = self.commit_history.update(&survey.facts(&self.options), group_version).await? {
                (survey.group, survey.expired_commits) = updated;
                return Ok(survey);
            }
        }
    }

    /// Keeps a mirror with another name from being read from `start`. The copied position waits for a seek.
    async fn follow_renaming(&self, topic: &TopicState) -> Result<(), Error> {
        loop {
            let (own, version) = self.positions.load().await?;
            let all = self.positions.load_all(&self.options).await?;
            let Some(other) = position_under_other_name(&self.options, topic, own.as_ref(), &all) else {
                return Ok(());
            };
            if let Some(name) = other.jumps.former_names.last() {
                let inherited = self.commit_history.load_other(&self.options, name).await?;
                self.commit_history.edit(|group| group.clone_from(&inherited)).await?;
            }
            if self.positions.revise(other, version).await? {
                return Ok(());
            }
        }
    }

    async fn create_position(&self, topic: &TopicState) -> Result<(), Error> {
        let (None, version) = self.positions.load().await? else { return Ok(()) };
        let id = getrandom::u64().map_err(|error| Error::Refused(format!("no random numbers: {error}")))?;
        let mut position = Position::new(format!("{id:016x}"), topic);
        position.id_scope = (self.options.topics.len() > 1).then(|| self.options.topic.clone());
        // A key must have the same session in all of an endpoint's topics.
        let others = self.positions.load_all(&self.options).await?.into_iter().map(|(_, other)| other.naming);
        position.naming = others.max_by_key(|naming| naming.decodes_keys).unwrap_or(position.naming);
        // If another host is first, its position is as good.
        self.positions.revise(position, version).await.map(drop)
    }

    /// Surveys the topic after giving a cursor to every partition that needs one.
    pub(crate) async fn assign(&self) -> Result<(Position, Assessment), Error> {
        let mut is_identified = false;
        loop {
            let survey = self.survey().await?;
            let assessment = survey.assess(&self.options);
            if !assessment.unassigned.is_empty() {
                self.add_cursors(survey, assessment.unassigned).await?;
                continue;
            }
            if assessment.readable.is_empty() {
                return Ok((survey.position, assessment));
            }
            self.reclaim(&survey, &assessment.owned).await?;
            if is_identified || !self.identify_log(&survey, &assessment.readable).await? {
                return Ok((survey.position, assessment));
            }
            is_identified = true;
        }
    }

    /// Commits before reading if another program has used the group. Only that reveals the members of a group that the
    /// client cannot describe.
    async fn reclaim(&self, survey: &Survey, owned: &BTreeSet<Partition>) -> Result<(), Error> {
        let facts = survey.facts(&self.options);
        if survey.members == GroupMembers::Absent && !owned.iter().all(|partition| facts.has_own_claim(*partition)) {
            self.renew_claims(survey, owned).await?;
        }
        Ok(())
    }

    /// Stores the ids and fingerprints that a later move to a mirror needs. Returns whether the survey is now outdated.
    async fn identify_log(&self, survey: &Survey, readable: &BTreeSet<Partition>) -> Result<bool, Error> {
        let mut position = survey.position.clone();
        position.topic_id = position.topic_id.or_else(|| survey.topic.id.clone());
        position.cluster_id = position.cluster_id.or_else(|| survey.topic.cluster_id.clone());
        let mut cursors = position.cursors.clone();
        cursors.retain(|partition, cursor| readable.contains(partition) && cursor.last.is_none());
        match mirror::fetch_fingerprints(&*self.client, &survey.topic, &cursors).await {
            Ok(found) => {
                for (partition, last) in found {
                    position.cursors.entry(partition).and_modify(|cursor| cursor.last = Some(last));
                }
            }
            // An operator may have skipped these records because they cannot be fetched.
            Err(error) => debug!(%error, "cannot fetch the records before the stored offsets"),
        }
        if position == survey.position {
            return Ok(false);
        }
        if !position.is_of_other_topic(self.client.topic_id().await?.as_ref()) {
            self.positions.revise(position, survey.version).await?;
        }
        Ok(true)
    }

    /// Changes nothing if another cell or host is first.
    async fn add_cursors(&self, survey: Survey, partitions: BTreeSet<Partition>) -> Result<(), Error> {
        let initial = partitions.range(..survey.position.initial_partitions).copied().collect();
        let mut offsets = self.resolve(self.options.start, initial, &survey).await?;
        // All records of an added partition are newer than the endpoint.
        offsets.extend(partitions.range(survey.position.initial_partitions..).map(|partition| (*partition, 0)));
        if !self.claim(&survey, &offsets).await? {
            return Ok(());
        }
        let mut position = survey.position;
        for (partition, offset) in offsets {
            let mut cursor = Cursor::at(offset);
            cursor.move_to(survey.topic.position_at(partition, offset));
            position.cursors.insert(partition, cursor);
        }
        if self.positions.revise(position, survey.version).await? {
            let SourceOptions { endpoint, topic, .. } = &self.options;
            info!(%endpoint, topic, "beginning to read {}", PartitionSet::from_iter(partitions).label());
        }
        Ok(())
    }

    /// Claims partitions before they are read from these offsets. Returns false if another cell has got one of them.
    ///
    /// Kafka has no compare-and-set for offsets. Two cells that both found a partition free therefore both commit, wait
    /// for longer than that takes, and accept the last commit.
    pub(crate) async fn claim(&self, survey: &Survey, offsets: &BTreeMap<Partition, i64>) -> Result<bool, Error> {
        self.commit(survey, offsets).await?;
        if self.options.partitions.is_none() {
            return Ok(true);
        }
        sleep(CLAIM_SETTLES).await;
        let committed = self.client.group_offsets(offsets.keys().copied().collect()).await?;
        let is_own = |offset| Claim::of(offset).is_some_and(|it| it.installation == survey.position.installation);
        Ok(offsets.keys().all(|partition| committed.get(partition).is_some_and(is_own)))
    }

    /// The offsets that `start` stands for. Fails if one of the partitions has no leader.
    pub(crate) async fn resolve(
        &self,
        start: StartPosition,
        partitions: Vec<Partition>,
        survey: &Survey,
    ) -> Result<BTreeMap<Partition, i64>, Error> {
        let at_time = match start {
            StartPosition::Time(time) if !partitions.is_empty() => {
                self.client.offsets_at(partitions.clone(), time).await?
            }
            _ => BTreeMap::new(),
        };
        let mut offsets = BTreeMap::new();
        for partition in partitions {
            let Some(Some(range)) = survey.topic.partitions.get(&partition) else {
                return Err(Error::Unreachable(format!("partition {partition} has no leader")));
            };
            let offset = match start {
                StartPosition::Earliest => range.start,
                StartPosition::Latest => range.end,
                // Consumers commit nothing for a partition from which they have received no record.
                StartPosition::Committed => survey.committed.get(&partition).map_or(range.start, |it| it.offset),
                StartPosition::Time(_) => at_time.get(&partition).map_or(range.end, |offset| range.end.min(*offset)),
            };
            offsets.insert(partition, offset);
        }
        Ok(offsets)
    }

    /// Commits the stored offsets. A group that was taken over keeps its offsets, which only a scan can advance.
    pub(crate) async fn renew_claims(&self, survey: &Survey, partitions: &BTreeSet<Partition>) -> Result<(), Error> {
        let mut offsets = BTreeMap::new();
        for (partition, range) in survey.facts(&self.options).shared_offsets().filter(|it| partitions.contains(&it.0)) {
            offsets.insert(partition, if survey.group.is_taken_over { range.start } else { range.end });
        }
        self.commit(survey, &offsets).await
    }

    pub(crate) async fn commit(&self, survey: &Survey, offsets: &BTreeMap<Partition, i64>) -> Result<(), Error> {
        if offsets.is_empty() {
            return Ok(());
        }
        let mut claim = Claim::new(&survey.position, &self.options);
        let mut commits = BTreeMap::new();
        for (&partition, &offset) in offsets {
            claim.stored = survey.position.offset(partition).filter(|stored| *stored > offset);
            commits.insert(partition, claim.at_offset(offset));
        }
        self.client.commit(commits).await?;
        if survey.group.is_taken_over {
            self.commit_history.edit(|group| group.set_commits(&survey.position, offsets)).await?;
        }
        Ok(())
    }

    pub(crate) fn scan<'a>(&'a self, position: &'a Position, topic: &'a TopicState) -> Scan<'a> {
        let backlog = self.backlog.get().expect("a monitor is attached before it runs");
        Scan { backlog, options: &self.options, topic, position }
    }
}

/// A cursor that has moved while the topic was described can be past the end that Kafka reported.
fn extend_ends(topic: &mut TopicState, earlier: &Position, current: &Position) {
    for (partition, range) in &mut topic.partitions {
        if let Some(range) = range
            && let Some(offset) = current.offset(*partition)
            && earlier.offset(*partition) != Some(offset)
        {
            range.end = range.end.max(offset);
        }
    }
}
