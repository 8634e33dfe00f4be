//! How messages enter a host without a broker's protocol: sends, calls, queries, incoming webhooks and schedules.
//!
//! Each has a small service, and [`routes()`] gives the HTTP server their routes. Start at [`CallService`].
//!
//! `sends`, `calls`, `queries`, `schedules` and `ingress` are the services, and `sender` stores their messages. The
//! routes call the services without a trait, and have the role `App`, which also adds them to the application listener.
//! `sprag_core::reserved_ids` keeps the ids of webhooks and schedules apart from those of other senders.
//!
//! [`WorkerSockets`] has the route by which an application's workers connect to a service handler.

mod audit;
mod calls;
pub mod ingress;
mod queries;
mod routes;
mod schedules;
mod sender;
mod sends;

pub use self::{
    calls::{CallService, EndpointFilter, upgrade::convert_calls},
    queries::QueryService,
    routes::{ApplicationServices, FailureProblem, WorkerSockets, routes},
    schedules::{ScheduleEngine, ScheduleService, Scheduler, adopt_cursor, convert_cursors},
    sends::{SendEngine, SendService},
};
