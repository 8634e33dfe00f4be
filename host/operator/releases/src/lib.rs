//! Handler versions: deployments, rollbacks, shadow trials, canaries and retirement. Start at [`HandlerVersions`].
//!
//! The [`ReleaseService`] and the `folder`'s recorder change one `record` in the engine's state. `serving` decides from
//! that record and the folder what serves. On every host, the `follower` polls the record, and the `loader` switches
//! the registry and the `router` to that decision. The `supervisor` reports to the other hosts and watches canaries.
//! Hosts that share only a store keep the record there: see `group`.
//!
//! A deployment returns once one commit has changed the record, and each host then switches by itself:
//!
//! 1. `folder::recorder` records the files that this host has loaded, so that none can undo the deployment later.
//! 2. `checks` compiles the components. It looks for types that another handler claims, for pending migrations, and for
//!    waiting messages that would lose their handler (`orphans`).
//! 3. `store` uploads the components, and commits the record if it is unchanged. Otherwise it repeats the change.
//! 4. Each `follower` reads the record every second, and at once after its own host's commit. The `loader` compiles the
//!    chosen versions, and then switches all handlers. The registry serves a file without waiting for this step, unless
//!    the record overrides it.
//! 5. The `supervisor` gives a `canary` its share once all hosts have loaded it, and withdraws it if it fails more
//!    often than the live version.
//! 6. Once all hosts have switched, `workflows` moves the waiting workflows.
//!
//! `next_start` tells `sprag check` and `sprag upgrade` what a host would serve, without starting one.
//!
//! `shadow` and `retirement` implement trials and retirement. No service holds the background `tasks`, which resubmit a
//! withdrawn canary's failures through the API's `Actions` trait.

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
mod loader;
mod next_start;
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
    next_start::{HandlerFinding, HandlerVerdict, NextStart, StartInputs, StoredReleases},
    record::FilePolicy,
    retirement::Retirement,
    service::ReleaseService,
    shadow::{erase::erase_examples, upgrade::convert_examples},
    status::running_hosts,
    store::workflow_endpoints,
    tasks::ReleaseTasks,
    versions::{HandlerVersions, ReleaseContext, VersionsConfig},
    workflows::split::split_workflows,
};
