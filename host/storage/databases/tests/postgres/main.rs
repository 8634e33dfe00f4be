//! The store on a real PostgreSQL: see `sprag_testkit::databases`.

mod conformance;
mod hosts;
mod interruptions;
mod language;
mod opening;
mod outage;
mod sql;
mod support;
mod tls;
mod trips;
