//! Processes the messages of each session in order, and many sessions concurrently.
//!
//! Start reading at `delivery`, the path of one message. `dispatch` claims work from the engine, and `session` loops
//! over the messages of one claim. The decisions themselves are made by `sprag_core::machine`.

pub mod admission;
pub mod calls;
pub mod config;
mod contention;
mod context;
pub mod dead_letters;
mod deferral;
mod delivery;
mod dispatch;
mod endpoint;
pub mod erasure;
mod expired_copies;
mod facts;
mod fence;
mod flight;
pub mod handlers;
pub mod inbox;
pub mod intake;
mod lease;
pub mod limits;
mod log_limit;
pub mod message_watch;
pub mod nimbus;
mod observer;
pub mod outbox;
pub mod progress;
pub mod query;
pub mod readers;
mod registry;
mod relay;
mod renew;
mod resolver;
mod resource;
mod rollout;
mod running;
pub mod services;
mod session;
pub mod session_changes;
mod shared_commit;
pub mod signal;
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
pub use outbox::sink::{Broker, Brokers, Sink, Sinks};
pub use rollout::announced_hosts;
pub use running::{Left, Running};
pub use stop::{Stop, Wait};
pub use unreadable::Unreadable;
pub use worker::{Worker, WorkerConfig};
