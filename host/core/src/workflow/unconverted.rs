//! Recognises the stored records that the upgrade has yet to convert.

use serde::{Deserialize, de::IgnoredAny};

#[derive(Deserialize)]
struct Marks {
    format: Option<IgnoredAny>,
    phase: serde_json::Value,
    version: Option<VersionMarks>,
}

#[derive(Deserialize)]
struct VersionMarks {
    /// Release 0.6.0 wrote it for edition 2027 only.
    edition: Option<IgnoredAny>,
}

/// Whether the record is that of a running workflow of edition 2026.
pub(super) fn is_unconverted(record: &[u8]) -> bool {
    serde_json::from_slice(record).is_ok_and(|Marks { format, phase, version }| {
        format.is_none() && phase == "running" && version.is_some_and(|version| version.edition.is_none())
    })
}
