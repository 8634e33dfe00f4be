//! Tells a bad record, which becomes a dead letter, from a wrong or lagging registry, which pauses reading.
//!
//! The registry's answer is the same in both cases, so this looks at how many records fail, and at what else it knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::schemas::{Frame, Schemas};
use crate::{
    client::{Partition, Record},
    error::Error,
    options::SourceOptions,
    registry::{RecordPart, STACK_BYTES, SchemaError, SchemaId, SchemaRegistry},
};

/// How long a single record waits for a registry that may lag.
const GRACE: Duration = Duration::from_secs(300);
/// So many records with one id come from a producer's schema, and not from stray bytes.
const MANY_RECORDS: usize = 10;
/// Registries number their schemas consecutively, so a replica that lags by at most so many has a preceding id.
const MAX_LAG: i32 = 8;
/// Random bytes rarely give a lower id, so they cause no search for preceding ones.
const MAX_LIKELY_ID: i32 = 1 << 24;
/// Beyond this, the highest ids are forgotten.
const MAX_SUSPECTS: usize = 10_000;

/// A schema id with which no record has been decoded.
struct Suspect {
    since: Instant,
    may_lag: bool,
    /// A record is fetched again during a pause, and must count once.
    records: BTreeSet<(Partition, i64)>,
}

struct Failure {
    reason: String,
    records: Vec<(Partition, i64)>,
}

#[derive(Default)]
pub(crate) struct RegistryCheck {
    working: BTreeSet<SchemaId>,
    suspects: BTreeMap<SchemaId, Suspect>,
}

impl RegistryCheck {
    /// Fails if the batch must wait. `verified` is the URL of the registry that has decoded records of the topic, and
    /// is stored with the batch.
    pub(crate) async fn check(
        &mut self,
        records: &[Record],
        schemas: &Schemas,
        verified: &mut Option<String>,
        options: &SourceOptions,
    ) -> Result<(), Error> {
        let Some(registry) = options.registry.as_deref() else { return Ok(()) };
        let mut failures = BTreeMap::new();
        let mut readable = 0;
        let mut has_decoded = false;
        for record in records {
            let frames = schemas.required_frames(record, options);
            let failed = frames.iter().filter(|frame| !self.try_schema(frame, record, schemas, &mut failures)).count();
            // Tombstones prove little, because simple key schemas often have the same id in all registries.
            if failed == 0 && record.value.is_some() {
                readable += 1;
                has_decoded |= !frames.is_empty();
            }
        }
        if has_decoded {
            *verified = Some(registry.url().to_owned());
        }
        failures.retain(|id, _| !self.working.contains(id) && !registry.dead_letters_unknown());
        let is_trusted = verified.as_deref() == Some(registry.url()) || readable * 2 > records.len();
        // Every id is examined, so that their grace periods run together.
        let mut result = Ok(());
        for (id, failure) in failures {
            let mut suspect = match self.suspects.remove(&id) {
                Some(suspect) => suspect,
                None => {
                    let may_lag = schemas.is_unknown(id) && may_lag(registry, id, &options.topic).await;
                    Suspect { since: Instant::now(), may_lag, records: BTreeSet::new() }
                }
            };
            if suspect.records.len() < MANY_RECORDS {
                suspect.records.extend(failure.records.into_iter().take(MANY_RECORDS));
            }
            let is_stray = if suspect.may_lag && schemas.is_unknown(id) {
                suspect.records.len() == 1 && suspect.since.elapsed() >= GRACE
            } else {
                suspect.records.len() < MANY_RECORDS
            };
            if self.suspects.len() == MAX_SUSPECTS {
                self.suspects.pop_last();
            }
            self.suspects.insert(id, suspect);
            if !(is_trusted && is_stray) && result.is_ok() {
                result = Err(Error::Registry(format!(
                    "records of {:?} cannot be decoded ({}). Check that {} is the registry of their producers, and is \
                     up to date. If the records are at fault, set `dead_letter_unknown = true` in `schema_registry`",
                    options.topic,
                    failure.reason,
                    registry.url()
                )));
            }
        }
        result
    }

    /// Whether the frame's schema has decoded this or an earlier record.
    fn try_schema(
        &mut self,
        frame: &Frame<'_>,
        record: &Record,
        schemas: &Schemas,
        failures: &mut BTreeMap<SchemaId, Failure>,
    ) -> bool {
        if self.working.contains(&frame.id) {
            return true;
        }
        let Err(mut reason) = stacker::grow(STACK_BYTES, || schemas.decode(frame)) else {
            self.working.insert(frame.id);
            return true;
        };
        if frame.part == RecordPart::Key {
            reason += "; if the keys have no schema, set the source's `key_format`";
        }
        let failure = failures.entry(frame.id).or_insert(Failure { reason, records: Vec::new() });
        failure.records.push((record.partition, record.offset));
        false
    }
}

/// Whether an unknown id could be one that has not reached this registry yet.
async fn may_lag(registry: &dyn SchemaRegistry, id: SchemaId, topic: &str) -> bool {
    // Only a serializer writes the header with a GUID.
    let SchemaId::Number(number) = id else { return true };
    if number > MAX_LIKELY_ID {
        return false;
    }
    for earlier in ((number - MAX_LAG).max(1)..number).rev() {
        // A refusal can mean that the schema exists in a subject that this login may not read.
        let found = registry.schema(SchemaId::Number(earlier), &RecordPart::Value.subject(topic)).await;
        if !matches!(found, Err(SchemaError::Unknown(_))) {
            return true;
        }
    }
    number <= MAX_LAG
}
