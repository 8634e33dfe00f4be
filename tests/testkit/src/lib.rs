//! Conformance suites, fakes, test servers and fault injection. Product crates use it only as a dev-dependency.

pub mod crash;
pub mod databases;
pub mod engine;
pub mod faults;
pub mod faulty_store;
pub mod memory_transport;
pub mod store;
#[cfg(test)]
mod tests;
pub mod transport;
