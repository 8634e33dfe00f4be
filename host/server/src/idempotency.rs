//! A change that is requested twice with one `Idempotency-Key` happens once.
//!
//! Sends and actions on events commit their key with their effect, so they are safe across a crash. For everything
//! else, `local` saves the response while the process lives. Hosts on the PostgreSQL engine use `shared` instead.

mod entry;
mod erase;
mod key;
mod local;
mod responses;
mod shared;

pub(crate) use self::key::read_key;
pub use self::{
    entry::{NotSaved, key_reused},
    key::{KeyPolicy, RequestDigest},
    responses::SavedResponses,
    shared::PendingKey,
};
