//! What commands do to messages. `rows` changes single rows, `route` adds topics and forwarding, and `settle` and
//! `maintenance` use both.

mod maintenance;
mod route;
mod rows;
mod settle;

pub(crate) use maintenance::maintenance_command;
pub(crate) use route::{enqueue, send, send_all};
#[cfg(test)]
pub(crate) use rows::end;
pub(crate) use rows::{
    DEFERRED, MessageRow, PARKED, SCHEDULED, alive, cancel, cancel_by_id, park, place_of, read_row, remove_dead,
    replay, set_session_state, sweep,
};
pub(crate) use settle::settle;
pub use settle::{Modified, Settle};
pub(crate) use sprag_entities::Prepared;
