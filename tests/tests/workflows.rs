//! Workflows in the real process.

mod fixture;
mod hosts;
mod keys;
mod languages;
mod operations;
mod orders;
pub(crate) mod protections;
pub(crate) mod provider;
mod python_builds;
mod removal;
mod repair;
mod rust_replays;
mod shared_commits;
mod signals;
mod suite;
pub(crate) mod timeouts;
