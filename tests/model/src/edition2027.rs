//! The model of edition 2027, in which every operation belongs to a scope.
//!
//! A [`function`] and its host exchange the messages of [`protocol`]. The [`reference`] is such a host without a journal.

pub mod facts;
pub mod function;
pub mod protocol;
pub mod reference;
#[cfg(test)]
mod tests;
mod workflow;
