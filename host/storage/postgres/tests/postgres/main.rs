//! The store and the engine on a real PostgreSQL: see `sprag_testkit::databases`.

mod call_owners;
mod conformance;
mod engine;
mod failures;
mod hosts;
mod interruptions;
mod language;
mod opening;
mod outage;
mod privileges;
mod routing;
mod server_waits;
mod sql;
mod support;
mod tls;
mod trips;
mod typed_sql;
mod workflows;
