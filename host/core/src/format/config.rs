//! An endpoint's format settings.

use super::{Format, PublishFormat, Selector};
use crate::{ids::EventType, reserved_ids::ReservedIds};

/// An endpoint's format settings.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FormatConfig {
    /// None: the format is detected for each message.
    pub format: Option<Format>,
    pub publish_format: PublishFormat,
    /// Overrides the format's event type in messages that have the selected value.
    pub type_from: Option<Selector>,
    /// The type of the messages that have no other.
    pub default_type: Option<EventType>,
    /// Overrides the format's event id and deduplication id in messages that have the selected value.
    pub id_from: Option<Selector>,
    /// The ids that only webhooks and schedules may have, wherever a message carries them.
    pub reserved_ids: ReservedIds,
}
