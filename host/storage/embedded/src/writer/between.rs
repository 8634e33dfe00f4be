//! Statements that cannot run in a transaction, which the writer runs between two groups.

use std::fmt;

use rusqlite::Connection;

/// A command adds this to [`super::Local::between_groups`]. No other command runs until it returns.
pub(crate) struct BetweenGroups(pub(crate) Box<dyn FnOnce(&Connection) + Send>);

impl fmt::Debug for BetweenGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BetweenGroups")
    }
}
