//! A host's metrics and spans. `docs/reference/metrics.md` lists them all.
//!
//! [`Telemetry`] takes a snapshot of all metrics, from which both the Prometheus text and the [`otlp`] request are
//! written. `meters` counts the worker's signals as they occur, and `collect` reads what other components count.
//!
//! Names follow OpenTelemetry's messaging conventions where those have one, and start with `sprag` otherwise.
//!
//! *Invariant:* no label holds the id of a message, an event or a session, and labels that a sender chooses are capped.
//! A message never waits for telemetry.

mod collect;
mod exports;
mod meters;
pub mod otlp;
#[cfg(test)]
mod reference;
mod snapshot;
mod sources;
mod telemetry;
#[cfg(test)]
mod tests;

pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
pub use sources::{BrokerOperation, Changes, Engine, Hook, IngressCount, Sources, Storage};
pub use telemetry::Telemetry;
