//! Service Bus as a connector's source. `docs/internals/connectors.md` explains the design.

mod alerts;
mod error;
mod ledger;
mod mapping;
mod ownership;
mod probe;
mod queue;
mod reader;
mod source;
mod subscription;

pub use alerts::SourceAlerts;
pub use error::SourceError;
pub use ledger::has_uncompleted;
pub use queue::SourceQueue;
pub use source::{QueueSource, SourceOptions, run_connector};
