//! Administration: entities and rules, idle entities, the inventory, backups and erasure.
//!
//! `history` drops the oldest completed events to make room.

pub(crate) mod backup;
mod compact;
pub(crate) mod entities;
mod erase;
pub(crate) mod history;
mod idle;
pub(crate) mod inventory;
