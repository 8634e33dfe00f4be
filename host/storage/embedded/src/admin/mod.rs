//! Administration: entities and rules, idle entities, the inventory, backups and erasure.

pub(crate) mod backup;
mod compact;
pub(crate) mod entities;
mod erase;
pub(crate) mod history;
mod idle;
pub(crate) mod inventory;
