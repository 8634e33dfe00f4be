//! Operator queries and actions, over the endpoints' stores and transports. Start at [`build()`].
//!
//! Each of the API's resource traits is implemented by one service, which holds only what it uses.
//!
//! An action on an event is stored together with a control message, which the worker applies under the session's lock.
//!
//! Beside the listings, `flow`, `session_detail` and `recorded` explain what has happened, and `error_masks` masks the
//! errors that they show. `replay` rehearses a repair, `group_repair` applies one to many failures, and `erasure`
//! forgets a session. The `watchdog` finds stalled work, and `recovery` continues workflows whose messages were
//! removed.

mod actions;
mod audit;
mod build;
mod cluster;
mod convert;
mod delayed;
mod detail;
mod draft;
pub mod entities;
pub mod erasure;
mod error_masks;
mod event_letters;
mod events;
mod exchange;
mod flow;
mod group_repair;
mod handlers;
mod health_checks;
mod history;
mod inbox;
mod intake;
mod job_queue;
mod jobs;
mod labels;
mod letters;
mod listings;
mod live;
mod monitoring;
mod outbox;
mod outcome_rules;
mod outcomes;
mod queues;
mod race;
mod rates;
mod reason;
mod record;
mod recorded;
mod recovery;
mod replay;
mod scheduled;
mod sent_messages;
mod service_workers;
mod session_detail;
mod sessions;
mod signal_repair;
pub mod sources;
mod state;
mod step_repair;
mod storage;
mod watchdog;
mod workflows;

pub use self::{
    build::{BATCH_SIZE, OperationsConfig, build},
    cluster::Cluster,
    health_checks::HealthChecks,
    live::{event as live_event, missed as missed_event},
    rates::Rates,
    recovery::{engine::WorkflowEngine, task::WorkflowRecovery},
    storage::Backup,
    watchdog::{Watchdog, WatchdogReport, describe_skew, measure_skew},
};
