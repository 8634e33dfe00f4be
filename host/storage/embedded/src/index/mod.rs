//! The broker's queues and locks, in memory. Message contents stay in the file.
//!
//! The index is built from the file at open. Afterwards it learns of a message only through a [`Change`] of a committed
//! transaction. Locks exist only here, on monotonic time, so they end with the process. Work that the index needs done
//! in the file, such as dead-lettering an expired message, is collected as [`Maintenance`] for the writer.
//!
//! Each module uses only those before it: `model`, `session`, `callers`, `placement`, `locks`, `timing`, `changes`,
//! `browse`, `erase`.

mod browse;
mod callers;
mod changes;
mod erase;
mod locks;
mod model;
mod placement;
mod session;
mod timing;

pub(crate) use callers::Selection;
pub(crate) use locks::Demand;
pub(crate) use model::{Change, Detached, Locked, Maintenance, NEVER, Pin, Pinned, Place, Scope, Settled, Slot};
pub(crate) use placement::Index;
pub(crate) use session::Session;
