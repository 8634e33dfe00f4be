//! An endpoint's limits, as they are configured.

use std::{fmt, str::FromStr, time::Duration};

use sprag_core::format::Selector;

const MAX_COUNT: u32 = 1_000_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    pub rate: Option<Rate>,
    pub per_key: Option<KeyLimits>,
}

/// Limits that apply to each key separately. Messages without a key share one allowance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyLimits {
    pub from: Selector,
    pub rate: Option<Rate>,
    pub concurrency: Option<u32>,
}

/// Runs per second, minute or hour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    count: u32,
    unit: &'static str,
    period: Duration,
}

impl Rate {
    /// The time between two runs.
    pub(super) fn interval(self) -> Duration {
        self.period / self.count
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a rate such as \"50/s\", \"600/m\" or \"1000/h\"");
        let (count, unit) = text.split_once('/').ok_or_else(invalid)?;
        let (unit, seconds) = match unit.trim() {
            "s" => ("s", 1),
            "m" | "min" => ("m", 60),
            "h" => ("h", 3_600),
            _ => return Err(invalid()),
        };
        let count = count.trim().parse().ok().filter(|count| (1..=MAX_COUNT).contains(count));
        let count = count.ok_or_else(|| format!("{text:?} must start with a whole number from 1 to {MAX_COUNT}"))?;
        Ok(Self { count, unit, period: Duration::from_secs(seconds) })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.count, self.unit)
    }
}
