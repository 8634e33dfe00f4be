//! What an authenticated caller may do.

mod permissions;
mod role;
mod scope;

pub(crate) use self::permissions::Origin;
pub use self::{permissions::Access, role::Role};
