//! One effect that a run was refused.

use sprag_core::outcome::kind;

pub(crate) struct Refusal {
    /// The kind of the run's failure.
    pub(crate) kind: &'static str,
    /// What `ignore_refusals` calls it.
    pub(crate) name: String,
    /// Includes the remedy.
    pub(crate) text: String,
}

impl Refusal {
    pub(super) fn is_limit(&self) -> bool {
        kind::LIMITS.contains(&self.kind)
    }
}
