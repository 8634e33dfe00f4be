//! The layout of a fence row's `token` column: the fencing token in the low 56 bits, and the open claims above them.
//!
//! Sharing the column needs no schema change, and works beside hosts of releases that do not count claims. Those add
//! one to the whole value and compare the whole value, so they leave the count alone and are still fenced.

use sprag_store::OpenedClaim;

/// What one open claim adds to the column.
pub const CLAIM: i64 = 1 << 56;
/// From this value on the count does not rise. It is above the highest `host_ended_limit`.
pub const FULL: i64 = 127 * CLAIM;

pub fn token(column: i64) -> i64 {
    column % CLAIM
}

/// `column` includes the claim that has just been opened.
pub fn opened(column: i64) -> OpenedClaim {
    OpenedClaim { token: token(column), unclosed: u32::try_from(column / CLAIM - 1).unwrap_or(0) }
}
