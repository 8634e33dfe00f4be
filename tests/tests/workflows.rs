//! Workflows in the real process.

mod fixture;
mod hosts;
mod keys;
mod languages;
mod operations;
mod orders;
pub(crate) mod protections;
pub(crate) mod provider;
mod removal;
mod repair;
mod shared_commits;
mod signals;
mod suite;
mod timeouts;
