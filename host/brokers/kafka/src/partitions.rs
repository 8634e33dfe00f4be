//! Lists of partitions, as users write them: `0-3,8`.

use std::{fmt, ops::RangeInclusive, str::FromStr};

use serde::{Deserialize, Serialize};

pub type Partition = i32;

/// Its ranges are sorted, and neither overlap nor touch.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PartitionSet(Vec<RangeInclusive<Partition>>);

impl PartitionSet {
    fn from_ranges(mut ranges: Vec<RangeInclusive<Partition>>) -> Self {
        ranges.sort_by_key(|range| *range.start());
        let mut merged: Vec<RangeInclusive<Partition>> = Vec::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if *range.start() <= last.end().saturating_add(1) => {
                    *last = *last.start()..=*last.end().max(range.end());
                }
                _ => merged.push(range),
            }
        }
        Self(merged)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, partition: Partition) -> bool {
        self.0.iter().any(|range| range.contains(&partition))
    }

    /// The partitions that a topic with `count` partitions does not have.
    pub(crate) fn beyond(&self, count: Partition) -> Self {
        let ranges = self.0.iter().map(|range| count.max(*range.start())..=*range.end());
        Self(ranges.filter(|range| !range.is_empty()).collect())
    }

    /// "partition 3" or "partitions 0-3,8".
    pub(crate) fn label(&self) -> String {
        match &self.0[..] {
            [range] if range.start() == range.end() => format!("partition {self}"),
            _ => format!("partitions {self}"),
        }
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Self {
        Self::from_ranges(partitions.into_iter().map(|partition| partition..=partition).collect())
    }
}

impl FromStr for PartitionSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse_range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range = first.trim().parse().ok()?..=last.trim().parse().ok()?;
            (!range.is_empty()).then_some(range)
        };
        let ranges: Option<Vec<_>> = text.split(',').map(parse_range).collect();
        ranges.map(Self::from_ranges).ok_or_else(|| format!("{text:?} is not a list of partitions, such as \"0-3,8\""))
    }
}

impl fmt::Display for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, range) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{}", range.start())?;
            if range.start() != range.end() {
                write!(f, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for PartitionSet {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<PartitionSet> for String {
    fn from(set: PartitionSet) -> Self {
        set.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_sorted_and_merged() {
        for (text, shown) in
            [("3", "3"), ("8, 0 - 3", "0-3,8"), ("0,1,2,2-5,3", "0-5"), ("0-2147483647,4", "0-2147483647")]
        {
            assert_eq!(text.parse::<PartitionSet>().unwrap().to_string(), shown);
        }
        for text in ["", "1,", "-1", "3-1", "0--1", "a", "1-2-3", "0..3", "4294967296"] {
            assert!(text.parse::<PartitionSet>().is_err(), "{text}");
        }
        assert_eq!("0-5,9".parse::<PartitionSet>().unwrap().beyond(4).label(), "partitions 4-5,9");
    }
}
