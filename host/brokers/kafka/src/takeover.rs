//! Keeps a group that Sprag has taken over ready for its old consumer, which can come back without notice.
//!
//! The group's offsets are the first unfinished records, so that consumer skips nothing. It then gets records that are
//! still in the queue, so handlers wait until a seek says which of them it has processed.

use std::{collections::BTreeMap, sync::OnceLock};

use parking_lot::Mutex;
use sprag_core::message::Message;
use tracing::warn;

use crate::{
    client::{GroupMembers, Partition},
    error::Error,
    jumps::Jumps,
    options::SourceOptions,
    survey::Survey,
    topic::TrackedTopic,
    unfinished::ScanState,
};

/// Receives the reason why the endpoint must not run messages, or `None` when it may.
pub(crate) type HoldHandlers = Box<dyn Fn(Option<String>) + Send + Sync>;

#[derive(Default)]
pub(crate) struct Takeover {
    hold: OnceLock<HoldHandlers>,
    /// The last successful one. `None` for a group of Sprag's own.
    survey: Mutex<Option<Survey>>,
    jumps: Mutex<Jumps>,
    scan: tokio::sync::Mutex<ScanState>,
}

impl Takeover {
    /// Returns whether the group was taken over, as far as the store knows.
    pub(crate) async fn attach(&self, topic: &TrackedTopic, hold: HoldHandlers) -> Result<bool, Error> {
        let (group, _) = topic.commit_history.load().await?;
        let mut must_wait = false;
        if let (Some(position), _) = topic.positions.load().await? {
            must_wait = group.shares_records(&position);
            *self.jumps.lock() = position.jumps;
        }
        // Only Kafka can show whether this topic is the mirror of one that the endpoint has read before.
        let options = &topic.options;
        for (name, position) in topic.positions.load_all(options).await? {
            let is_former = self.jumps.lock().former_names.last() == Some(&name);
            if !must_wait && !is_former && !options.topics.contains(&name) {
                must_wait = topic.commit_history.load_other(options, &name).await?.shares_records(&position);
            }
        }
        if must_wait {
            let name = &options.group;
            hold(Some(format!("waiting for Kafka to show whether another consumer has used the group {name:?}")));
        }
        self.hold.get_or_init(|| hold);
        Ok(group.is_taken_over)
    }

    pub(crate) fn members(&self) -> Option<GroupMembers> {
        self.survey.lock().as_ref().map(|survey| survey.members)
    }

    pub(crate) fn observe(&self, survey: &Survey, options: &SourceOptions) {
        // Before the handlers continue.
        self.jumps.lock().clone_from(&survey.position.jumps);
        // The reader's last batch may not be in the position yet.
        let has_joined = survey.members == GroupMembers::Reading
            && !survey.position.is_handed_over
            && self.members().is_some_and(|earlier| earlier != survey.members);
        let earlier = std::mem::replace(&mut *self.survey.lock(), survey.group.is_taken_over.then(|| survey.clone()));
        if let Some(earlier) = earlier.filter(|earlier| earlier.members == GroupMembers::Absent)
            && survey.members == GroupMembers::Absent
            && !survey.position.is_handed_over
            && survey.facts(options).has_other_consumers_commits()
            && !earlier.facts(options).has_other_consumers_commits()
        {
            warn!(
                endpoint = %options.endpoint,
                topic = options.topic,
                "a program that is not a member of the group has committed offsets; if it is a consumer that assigns \
                 partitions itself, both process the records until you stop it or Sprag"
            );
        }
        self.set_hold(has_joined || survey.facts(options).holds_handlers(), options);
    }

    pub(crate) fn set_hold(&self, is_held: bool, options: &SourceOptions) {
        if let Some(hold) = self.hold.get() {
            hold(is_held.then(|| hold_reason(options)));
        }
    }

    pub(crate) fn is_superseded(&self, topic: &str, message: &Message) -> bool {
        let jumps = self.jumps.lock();
        jumps.has_superseded() && jumps.identify(topic, message).is_some_and(|it| jumps.locate(&it).is_none())
    }

    /// The last survey with the current position, unless that needs a new survey.
    pub(crate) async fn current_survey(&self, topic: &TrackedTopic) -> Result<Option<Survey>, Error> {
        let Some(survey) = self.survey.lock().clone() else { return Ok(None) };
        let (position, version) = topic.positions.load().await?;
        let position = position.filter(|it| it.revision == survey.position.revision && it.belongs_to(&survey.topic));
        Ok(position.map(|position| Survey { position, version, ..survey }))
    }

    pub(crate) async fn scan(&self, topic: &TrackedTopic, survey: &Survey) -> Result<BTreeMap<Partition, i64>, Error> {
        let first = topic.scan(&survey.position, &survey.topic).run(&mut *self.scan.lock().await).await?;
        Ok(first.into_iter().map(|(partition, record)| (partition, record.offset)).collect())
    }
}

pub(crate) fn hold_reason(options: &SourceOptions) -> String {
    format!(
        "another consumer may have processed queued records of {:?}; `sprag offsets` shows how to continue",
        options.topic
    )
}

/// Replaces only this installation's own commits. Returns whether it has changed any.
pub(crate) async fn commit_progress(
    topic: &TrackedTopic,
    survey: &mut Survey,
    wanted: &BTreeMap<Partition, i64>,
) -> Result<bool, Error> {
    survey.committed = topic.client.group_offsets(survey.topic.partitions.keys().copied().collect()).await?;
    let facts = survey.facts(&topic.options);
    let mut offsets = facts.outdated_commits(wanted);
    // The hand-over's final commit, on another host, can be newer than this scan.
    let may_lower = !survey.position.is_handed_over;
    offsets.retain(|partition, offset| facts.own_commit(*partition).is_some_and(|own| may_lower || own < *offset));
    topic.commit(survey, &offsets).await?;
    Ok(!offsets.is_empty())
}
