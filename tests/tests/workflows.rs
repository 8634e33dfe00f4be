//! Workflows in the real process.

mod cancelled_loops;
mod changed_values;
mod fixture;
mod hosts;
mod keys;
mod languages;
mod long_steps;
mod moves;
mod operations;
mod orders;
mod overlap;
mod protections;
mod provider;
mod python_builds;
mod removal;
mod repair;
mod repeats;
mod retention;
mod rust_replays;
mod scopes;
mod shared_commits;
mod signals;
mod slow_reader;
mod suite;
pub(crate) mod timeouts;
mod zlib_streams;
