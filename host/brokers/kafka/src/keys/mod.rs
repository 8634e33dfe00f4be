//! Keeps a session's published records in one partition of a topic, under the key of its row.
//!
//! A session such as `1001` does not tell how its key was encoded. Readers therefore store the keys that they decode,
//! and publishers store which key a session has in each topic. Installations with only raw keys do neither.

mod entry;
pub(crate) mod published;
pub(crate) mod store;
#[cfg(test)]
mod tests;
