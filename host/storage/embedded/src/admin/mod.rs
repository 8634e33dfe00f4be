//! Administration: entities and rules, idle entities, the inventory, and backups.

pub(crate) mod backup;
pub(crate) mod entities;
mod idle;
pub(crate) mod inventory;
