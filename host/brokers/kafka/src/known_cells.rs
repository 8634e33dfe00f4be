//! Remembers which partitions other cells have, because Kafka deletes a claim that is not renewed for a week.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;
use sprag_engine::POSITIONS;
use sprag_store::{Store, shared::SharedState};

use crate::{claim::Claim, client::Partition, error::Error, options::SourceOptions, survey::Survey};

/// Stored apart from the position, so that a change does not fail the reader's next batch.
#[derive(Serialize, Deserialize)]
struct StoredClaims {
    topic_id: Option<String>,
    claims: BTreeMap<Partition, Claim>,
}

pub(crate) struct KnownCells {
    state: SharedState,
    key: String,
}

impl KnownCells {
    pub(crate) fn new(store: Arc<dyn Store>, options: &SourceOptions) -> Self {
        let key = format!("kafka-cells/{}/{}/{}", options.endpoint, options.topic, options.group);
        Self { state: SharedState::in_namespace(store, POSITIONS), key }
    }

    /// Adds the claims that the survey has found, and returns all of them.
    pub(crate) async fn update(
        &self,
        survey: &Survey,
        options: &SourceOptions,
    ) -> Result<BTreeMap<Partition, Claim>, Error> {
        let (stored, version) = self.state.get::<StoredClaims>(&self.key).await?;
        let known = stored.filter(|it| it.topic_id == survey.topic.id).map(|it| it.claims).unwrap_or_default();
        let mut claims = known.clone();
        let facts = survey.facts(options);
        for (&partition, _) in survey.committed.iter().filter(|(_, offset)| Claim::of(offset).is_some()) {
            match facts.cell_claim(partition) {
                Some(claim) => {
                    claims.insert(partition, Claim { at: Timestamp(0), is_restored: true, stored: None, ..claim })
                }
                None => claims.remove(&partition),
            };
        }
        let current = StoredClaims { topic_id: survey.topic.id.clone(), claims };
        if current.claims != known {
            // After a conflict with another host, the next survey tries again.
            self.state.compare_and_set(&self.key, version, &current, None).await?;
        }
        Ok(current.claims)
    }
}
