//! Workflows in the real process.

mod hosts;
mod operations;
mod orders;
mod shared_commits;
mod suite;
