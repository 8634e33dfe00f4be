//! Limits on the outbox rows that a relay claims.

use sprag_core::ids::EntityName;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimFilter {
    pub destinations: Destinations,
    /// The claim ends with the row that reaches this many bytes, so a larger row is still claimed.
    pub bytes: u32,
}

impl ClaimFilter {
    pub const ALL: Self = Self { destinations: Destinations::Except(Vec::new()), bytes: u32::MAX };
}

/// Order holds per destination, so no row overtakes one that is left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destinations {
    Only(Vec<EntityName>),
    Except(Vec<EntityName>),
}

impl Destinations {
    /// The listed names, and whether they are the included ones.
    pub fn names(&self) -> (&[EntityName], bool) {
        match self {
            Self::Only(names) => (names, true),
            Self::Except(names) => (names, false),
        }
    }

    pub fn includes(&self, entity: &str) -> bool {
        let (names, are_included) = self.names();
        names.iter().any(|name| name.as_str() == entity) == are_included
    }
}
