//! Assembles a host from its configuration, runs it, and stops it.
//!
//! Start reading at [`serve`]. `assemble.rs` builds the parts and lists them, and `lifecycle.rs` starts and stops them.
//! The public modules open single resources, such as a database, for commands that run without a host.
//!
//! To add a part, implement `lifecycle::Part` in `parts`, and add it to the list at the end of `assemble.rs`.
//!
//! `upgrade` brings the data of earlier releases up to date.
//!
//! Some rules need several crates, and so live here: `destinations` (which broker a published name means), `host_group`
//! (hosts that share only a store), `storage` (the engine's size), `servicebus::modes` (changing a source's mode) and
//! `databases::pools` (sizing connection pools).

mod assemble;
pub mod backup;
mod connector_tasks;
pub mod data_directory;
pub mod databases;
mod destinations;
pub mod dev;
mod endpoint_keys;
pub mod engine;
mod entities;
mod erasure;
pub mod failure;
pub mod git_ignore;
mod handlers;
mod hooks;
mod host_group;
pub mod hostfile;
mod http;
mod hubs;
pub mod inventory;
pub mod kafka;
mod lifecycle;
pub mod log;
pub mod migrations;
pub mod move_engine;
pub mod namespaces;
mod network;
mod offsets;
mod parts;
mod pass_rule;
mod persistent;
mod plan;
pub mod proxy;
pub mod rabbitmq;
mod readers;
mod reload;
mod reserved_ids;
pub mod resources;
mod running_hosts;
mod say;
mod schedules;
mod sends;
mod serve;
mod service;
mod servicebus;
mod shared;
mod signals;
mod storage;
mod telemetry;
pub mod terminal;
mod unfinished;
pub mod upgrade;
mod workflow_sources;

pub use handlers::{endpoints_for, load_all, unused_settings};
pub use http::identity_provider;
pub use pass_rule::pass_rule;
pub use plan::Show;
pub use serve::serve;
pub use shared::local_roster;
pub use sprag_releases::split_workflows;
