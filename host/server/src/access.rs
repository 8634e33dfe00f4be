//! What an authenticated caller may do.
//!
//! `scope` has the rules for the tokens of applications and services.

mod permissions;
mod role;
mod scope;

pub(crate) use self::permissions::Origin;
pub use self::{permissions::Access, role::Role};
