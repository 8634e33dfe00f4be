//! Conformance suites, fakes, test servers and fault injection. Product crates use it only as a dev-dependency.

pub mod crash;
pub mod databases;
pub mod engine;
pub mod faults;
pub mod faulty_store;
pub mod memory_transport;
pub mod network;
pub mod store;
#[cfg(test)]
mod tests;
pub mod transport;
pub mod wait;

/// How often a test repeats its work: `short` times, or `long` times the value of `SPRAG_SOAK` if that is set.
pub fn soak_rounds(short: usize, long: usize) -> usize {
    let Ok(factor) = std::env::var("SPRAG_SOAK") else { return short };
    long * factor.parse::<std::num::NonZeroUsize>().expect("SPRAG_SOAK is a positive number").get()
}

/// The seed that `SPRAG_SEED` sets for randomised tests.
pub fn seed() -> Option<u64> {
    std::env::var("SPRAG_SEED").ok().map(|seed| seed.parse().expect("SPRAG_SEED is a number"))
}
