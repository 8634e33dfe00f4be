//! Words, values and decisions. No clock, no I/O, no async: what comes in is a fact, what goes out is a value.
//!
//! Start reading at [`machine`]: it decides what happens to a delivery, as a [`effect::Commit`]. The rest are the words it
//! speaks with.
//!
//! *Invariant:* this crate knows no store, no transport, no runtime and no clock; every time is an argument.

pub mod action;
pub mod call;
pub mod circuit;
pub mod decimal;
pub mod effect;
pub mod error_summary;
pub mod excerpt;
pub mod format;
pub mod identity;
pub mod ids;
pub mod input;
pub mod limits;
pub mod machine;
pub mod message;
mod named_enum;
pub mod outcome;
mod problem;
pub mod reserved_ids;
pub mod reason;
pub mod retry;
pub mod run;
pub mod seal;
pub mod session_keys;
pub mod session_state;
pub mod shell;
pub mod sql;
pub mod sql_catalog;
pub mod sql_savepoints;
pub mod sql_text;
pub mod time;
pub mod timer;
pub mod typography;
pub mod unreadable;
pub mod workflow;
