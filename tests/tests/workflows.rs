//! Workflows in the real process.

mod fixture;
mod hosts;
mod operations;
mod orders;
mod provider;
mod shared_commits;
mod suite;
