//! The HTTP administration API: entities and rules as Atom XML, as the administration clients of Azure's SDKs speak it.
//!
//! Start reading at [`router`]. A request goes `path` (what it names) → [`access`](crate::access) (who asks) → `handle` → the engine;
//! `settings` and `rules` read what the body says, `describe` and `rules` write what there is, in the frame of `atom`.
//!
//! *Invariant:* the engine decides; nothing about entities is kept here. What a client asks for is done, or kept because it changes nothing that
//! a client could see, or refused by name:
//!
//! | asked for | answer |
//! |---|---|
//! | `EnableBatchedOperations`, `EnableExpress`, `SupportOrdering`, `DeadLetteringOnFilterEvaluationExceptions` | kept and given back, without effect |
//! | `EnablePartitioning` | kept and given back; there is one partition, which keeps all orders that several would |
//! | `DuplicateDetectionHistoryTimeWindow` without duplicate detection | kept and given back |
//! | `AuthorizationRules` other than none | refused (400) |
//! | `IsAnonymousAccessible`, `FilteringMessagesBeforePublishing`, `EnableSubscriptionPartitioning`: `true` | refused (400) |
//! | `DefaultRuleDescription` in a change | not looked at, as on Azure: rules have their own requests |
//! | a setting that the kind of entity has not | refused (400) |
//! | `If-Match` with another tag than `*` | refused (412) |
//!
//! The router knows nothing of TLS: [`Server`] does that for its own port, and `shared_port` for the AMQP ports.

mod atom;
mod describe;
mod handle;
mod path;
mod refusal;
mod rules;
mod server;
mod settings;
pub(crate) mod shared_port;

pub use handle::router;
pub use server::{BindError, Server, ServerConfig, remove_idle};
