//! Recognises a record in a copy of its topic. Mirrors keep keys, values and timestamps, but some add headers.

use serde::{Deserialize, Serialize};
use sprag_core::{ids::Digest, time::Timestamp};

use crate::client::Record;

/// A record's place in its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordPlace {
    pub(crate) offset: i64,
    pub(crate) time: Option<Timestamp>,
    /// How many records directly before it have the same timestamp. This tells identical records apart. `None` if
    /// reading began among them.
    pub(crate) rank: Option<u64>,
}

impl RecordPlace {
    pub(crate) fn of(record: &Record, previous: Option<Self>) -> Self {
        let rank = match previous {
            Some(previous) if previous.time == record.timestamp => previous.rank.map(|rank| rank + 1),
            Some(_) => Some(0),
            None => (record.offset == 0).then_some(0),
        };
        Self { offset: record.offset, time: record.timestamp, rank }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    #[serde(flatten)]
    pub(crate) place: RecordPlace,
    digest: String,
}

impl Fingerprint {
    pub(crate) fn new(record: &Record, place: RecordPlace) -> Self {
        Self { place, digest: digest(record) }
    }

    pub(crate) fn has_content_of(&self, record: &Record) -> bool {
        self.digest == digest(record)
    }
}

fn digest(record: &Record) -> String {
    let parts = [&record.key, &record.value].map(|part| Digest::of(part.as_deref().unwrap_or_default()).0);
    Digest::of(parts.as_flattened()).short()
}
