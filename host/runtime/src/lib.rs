//! Runs handlers: WebAssembly components behind the contract in `wit/`.
//!
//! A handler is somebody's file. It may be half written, made for another version, spin for ever, ask for all memory or lie about
//! what it was told; none of that may cost more than its own run. So this crate gives every run a fresh or restored instance, limits and a
//! named end, and keeps what the run wants to change as values ([`sprag_core::run::UnitOfWork`]) that somebody else commits.
//!
//! Start reading at [`Handler::run`] (`handler.rs`), then `host.rs` (what a guest can call), `ends.rs` (how an end gets its name) and
//! `component.rs` (what is refused at load). [`Registry`] says which handler serves an event; [`watch`] keeps it up to date.
//!
//! *Invariant:* this crate knows no store, no transport and no loop. What it needs of them are two small traits, [`StateReader`] and
//! [`Destinations`]; nothing a guest does takes effect here.

mod bindings;
mod budget;
mod cache;
mod clock;
mod component;
mod component_file;
mod compute;
mod config;
mod contract;
mod convert;
mod ends;
mod engine;
mod environment;
mod error_classes;
pub mod execution_gate;
mod gauge;
mod handler;
mod headroom;
mod host;
mod http;
mod initialization;
mod input;
mod instances;
mod javascript_stack;
mod keyvalue;
mod limiter;
mod log;
mod marks;
mod memo;
mod output;
mod plain_json;
mod python_stack;
mod random;
pub mod recording;
mod refusals;
pub mod registry;
mod reply;
mod run_clock;
mod run_state;
mod service;
mod shared;
mod snapshot;
mod sql;
mod sql_address;
mod sql_text;
mod stand_in;
mod stdio;
mod suspension;
mod time_zone;
mod unused_imports;
pub mod waiting;
pub mod watch;
pub mod workflow;

pub use self::{
    budget::{MemoryBalance, MemorySize, RequestMemory, memory_size, set_memory_size},
    cache::default_cache_dir,
    component::{LoadError, handler_imports},
    component_file::{read_component, read_component_within},
    config::{Folder, HandlerConfig, Isolation, Limits, PoolMode, RuntimeConfig},
    contract::{UNMARKED_NOTICE, check_contract, is_unmarked, mark_rules},
    convert::body_bytes,
    engine::{Error, Mode, Runtime},
    environment::Environment,
    handler::{Compile, Handler, Info, query},
    headroom::Headroom,
    http::{HttpGrant, RequestGate, SimulatedHttp},
    initialization::mark_initialization,
    input::{
        Anywhere, Destinations, Interruption, NoState, PendingRequest, ProgressReporter, ResolvedDestination, RunInput,
        RunMode, RunOutput, RunSql, RunningSteps, StateReader, StepInput, Trace, Unavailable,
    },
    javascript_stack::add_source_lines,
    memo::RunMemos,
    registry::{Registry, Resolution},
    service::{Cause, Service, needs_component},
    snapshot::{SnapshotError, replace_snapshot},
    sql::EMBEDDED,
    sql_address::{SqlAddress, SqlAddresses},
    sql_text::text_without_timeout,
    time_zone::mark_utc,
    unused_imports::{OPTIONAL_IMPORTS, mark_unused_imports},
    watch::ControlError,
};
