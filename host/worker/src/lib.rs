//! Processes the messages of each session in order, and many sessions concurrently.
//!
//! Start reading at `delivery`, the path of one message. `dispatch` claims work from the engine, and `session` loops
//! over the messages of one claim. The decisions themselves are made by `sprag_core::machine`.

mod budget;
pub mod calls;
pub mod config;
mod context;
pub mod dead_letters;
mod delayed_duplicates;
mod delivery;
mod dispatch;
mod endpoint;
pub mod erasure;
mod expired_copies;
mod facts;
mod fence;
mod flight;
pub mod handlers;
mod identify;
pub mod inbox_purges;
mod input_backlog;
pub mod intake;
mod lease;
pub mod limits;
mod nimbus;
mod observer;
mod outgoing;
pub mod progress;
pub mod query;
pub mod readers;
mod registry;
mod relay;
mod renew;
mod repair;
mod resend;
mod resolver;
mod rollout;
mod running;
mod session;
pub mod session_changes;
mod shared_commit;
pub mod signal;
mod sink;
mod sql;
pub mod state;
mod stop;
mod store_faults;
mod suspects;
mod timers;
pub mod trace;
pub mod unreadable;
mod upkeep;
mod worker;
pub mod workflows;

pub use config::{EndpointConfig, InboxConfig, Keep, Named, NimbusConfig};
pub use intake::Intake;
pub use running::{Left, Running};
pub use sink::{Sink, Sinks};
pub use stop::{Stop, Wait};
pub use unreadable::Unreadable;
pub use worker::{Worker, WorkerConfig};
