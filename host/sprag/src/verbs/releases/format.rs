//! Formats the values in reports about handler versions.

use sprag_api::releases::VersionState;
use sprag_assembly::terminal;

pub(crate) fn state_name(state: VersionState) -> &'static str {
    match state {
        VersionState::Live => "live",
        VersionState::Shadow => "shadow",
        VersionState::Canary => "canary",
        VersionState::Withdrawn => "withdrawn",
        VersionState::Inactive => "inactive",
    }
}

/// Users' text on one line, at full length.
pub(super) fn inline(text: &str) -> String {
    text.replace(terminal::is_control, " ")
}

/// A count with thousands separators.
pub(super) fn grouped(count: u64) -> String {
    match count {
        0..1_000 => count.to_string(),
        _ => format!("{},{:03}", grouped(count / 1_000), count % 1_000),
    }
}
