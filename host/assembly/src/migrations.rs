//! A project's SQL migrations: applying them, reporting pending ones, and checking them before a deployment.

mod deploy;
mod status;
mod targets;

pub(crate) use deploy::DeployCheck;
pub use deploy::needed;
pub(crate) use status::MigrationHealth;
pub use status::warnings;
pub use targets::{MigrationPlan, Target, targets, targets_in};
pub(crate) use targets::{apply_and_watch, failure, store_names};
