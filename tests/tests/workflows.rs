//! Workflows in the real process.

mod hosts;
mod orders;
mod suite;
