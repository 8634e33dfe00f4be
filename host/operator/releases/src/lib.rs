//! Handler versions: deployments, rollbacks, shadow trials, canaries and retirement. Start at [`HandlerVersions`].
//!
//! The [`ReleaseService`] and the `folder`'s recorder change one `record` in the engine's state. `serving` decides from
//! that record and the folder what serves. On every host, the `follower` polls the record, and the `loader` switches
//! the registry and the `router` to that decision. The `supervisor` reports to the other hosts and watches canaries.
//! Hosts that share only a store keep the record there: see `group`.

mod cache;
mod canary;
mod catalog;
mod checks;
mod chunks;
mod claims;
mod components;
mod folder;
mod follower;
mod group;
mod history;
mod layout;
mod loader;
mod orphans;
mod parts;
mod plan;
mod record;
mod results;
mod retirement;
mod router;
mod routes;
mod service;
mod serving;
mod shadow;
mod status;
mod steps;
mod store;
mod supervisor;
mod tasks;
mod versions;
mod workflows;

pub use self::{
    catalog::{HandlerCatalog, ShowLimits},
    checks::MigrationCheck,
    components::HandlerReloader,
    folder::{
        control::FolderControl,
        roster::{ROSTER_KEY, import_roster},
        states::FileStates,
    },
    group::{GroupConfig, adopt_versions, return_versions},
    retirement::Retirement,
    service::ReleaseService,
    shadow::erase::{erase_event_examples, erase_examples},
    status::running_hosts,
    store::workflow_endpoints,
    tasks::ReleaseTasks,
    versions::{HandlerVersions, ReleaseContext, VersionsConfig},
    workflows::split::split_workflows,
};
