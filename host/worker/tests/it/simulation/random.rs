//! Draws from the seed.

use std::time::Duration;

/// Uniform, including both ends.
pub(super) fn between(low: u32, high: u32) -> u32 {
    low + (sprag_clock::random() * f64::from(high - low + 1)) as u32
}

pub(super) fn one_in(cases: u32) -> bool {
    between(1, cases) == 1
}

pub(super) fn pick<T>(items: &[T]) -> &T {
    &items[between(1, items.len() as u32) as usize - 1]
}

pub(super) fn choose<T: Copy>(weighted: &[(u32, T)]) -> T {
    let all: Vec<T> = weighted.iter().flat_map(|&(weight, it)| std::iter::repeat_n(it, weight as usize)).collect();
    *pick(&all)
}

/// Chooses one of the weighted limits, then a duration up to it.
pub(super) fn millis(limits: &[(u32, u32)]) -> Duration {
    Duration::from_millis(between(0, choose(limits)).into())
}
