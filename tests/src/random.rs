//! Repeatable random choices, and the size of the long test forms.

use std::time::{SystemTime, UNIX_EPOCH};

/// Whether `SPRAG_SOAK` asks for the long forms of the tests.
pub fn is_soak() -> bool {
    std::env::var_os("SPRAG_SOAK").is_some()
}

/// Prints and returns the seed: `SPRAG_SEED` if it is set, a new one in a soak run, and otherwise a fixed one.
pub fn seed() -> u64 {
    let seed = match std::env::var("SPRAG_SEED") {
        Ok(text) => text.parse().expect("SPRAG_SEED is a number"),
        Err(_) if is_soak() => SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_nanos() as u64,
        Err(_) => 1,
    };
    eprintln!("SPRAG_SEED={seed}");
    seed
}

/// SplitMix64.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn word(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// 0 to `bound` without it.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.word() % bound
    }

    /// Once in `n` times.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}
