//! The Azure Service Bus tiers that the engine can emulate, and their message limits.

use serde::{Deserialize, Serialize};

/// An Azure Service Bus pricing tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    Standard,
    Premium,
}
