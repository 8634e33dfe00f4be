//! The contents of a memory in a form that other instances of the same image can load.
//!
//! A function can have hundreds of open steps that come from different responses, and its memory changes little between
//! two of them. A copy therefore stores only its differences from the last complete one.

use std::{
    ops::Range,
    sync::{Arc, Weak},
};

use super::{
    checkpoint::{ChangedLines, blocks_in},
    lines::BLOCK,
};
use crate::{
    budget::{BUDGET, Charge},
    headroom,
};

pub(crate) struct SavedMemory {
    pub(crate) size: usize,
    /// How much of the image an instance modifies when it loads this copy.
    pub(crate) modified_image_bytes: usize,
    /// A complete copy, on top of which `changes` are written.
    base: Option<Arc<Self>>,
    changes: ChangedLines,
    charge: Charge,
}

impl SavedMemory {
    /// `contents` must be equal to the image, followed by zeros up to this copy's size.
    pub(super) fn write_to(&self, contents: &mut [u8]) {
        if let Some(base) = &self.base {
            base.changes.write_to(contents);
        }
        self.changes.write_to(contents);
    }
}

/// The copies of one instance's memory.
#[derive(Default)]
pub(crate) struct SavedMemories {
    /// Those that are still in use, oldest first.
    copies: Vec<Weak<SavedMemory>>,
    /// The size of the last one, if it had no room.
    refused_bytes: Option<usize>,
}

impl SavedMemories {
    pub(crate) fn bytes(&self) -> usize {
        self.copies.iter().filter_map(Weak::upgrade).map(|saved| saved.charge.bytes()).sum()
    }

    /// `None` if there is no room. A single copy always has room, because it is no larger than its instance.
    ///
    /// `modified` must include every block that differs from the image, whose contents are `original`.
    pub(super) fn add(
        &mut self,
        contents: &[u8],
        modified: &[Range<usize>],
        original: &[u8],
    ) -> Option<Arc<SavedMemory>> {
        self.copies.retain(|saved| saved.strong_count() > 0);
        // Finding the changes takes long, and the next copy is about as large as the last.
        if self.refused_bytes.is_some_and(|bytes| self.charge(bytes).is_none()) {
            return None;
        }
        let base = self.choose_base();
        let no_lines = ChangedLines::default();
        let base_lines = base.as_ref().map_or(&no_lines, |base| &base.changes);
        let blocks = sorted(blocks_in(modified).chain(blocks_in(&base_lines.ranges)));
        let changes = ChangedLines::find(contents, blocks.into_iter(), original, base_lines);
        let bytes = changes.saved_bytes();
        let charge = self.charge(bytes);
        self.refused_bytes = charge.is_none().then_some(bytes);
        let charge = charge?;
        let written = sorted(blocks_in(&changes.ranges).chain(blocks_in(&base_lines.ranges)));
        let modified_image_bytes = written.partition_point(|offset| *offset < original.len()) * BLOCK;
        let saved = Arc::new(SavedMemory { size: contents.len(), modified_image_bytes, base, changes, charge });
        self.copies.push(Arc::downgrade(&saved));
        Some(saved)
    }

    /// The limit lets the instance be kept between turns, together with its copies.
    fn charge(&self, bytes: usize) -> Option<Charge> {
        if self.copies.is_empty() {
            return Some(BUDGET.charge_now(bytes));
        }
        BUDGET.try_charge(bytes).filter(|_| self.bytes() + bytes <= headroom::max_parked_bytes() / 2)
    }

    /// The last complete copy, until the differences from it take more room than a new one would.
    fn choose_base(&self) -> Option<Arc<SavedMemory>> {
        let mut differences = 0;
        for saved in self.copies.iter().rev().filter_map(Weak::upgrade) {
            if saved.base.is_none() {
                return (differences < saved.charge.bytes()).then_some(saved);
            }
            differences += saved.charge.bytes();
        }
        None
    }
}

fn sorted(offsets: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut offsets = Vec::from_iter(offsets);
    offsets.sort();
    offsets.dedup();
    offsets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_copies_store_only_their_differences_and_restore_everything() {
        let original = vec![1; 4 * BLOCK];
        let mut contents = [&original[..], &[2; 60 * BLOCK]].concat();
        contents[5] = 3;
        let mut all = SavedMemories::default();
        let mut copies = Vec::new();
        for number in 0..100 {
            let modified = Vec::from_iter(
                (0..contents.len())
                    .step_by(BLOCK)
                    .map(|start| start..start + BLOCK)
                    .filter(|block| original.get(block.clone()) != Some(&contents[block.clone()])),
            );
            copies.push((all.add(&contents, &modified, &original).unwrap(), contents.clone()));
            // The first block becomes equal to the image again.
            contents[5] = 1;
            contents[BLOCK + number * 2_000] = 4;
        }
        for (copy, expected) in &copies {
            let mut loaded = original.clone();
            loaded.resize(copy.size, 0);
            copy.write_to(&mut loaded);
            assert!(loaded == *expected);
        }
        assert!((60 * BLOCK..5 * 60 * BLOCK).contains(&all.bytes()), "{}", all.bytes());
        drop(copies);
        assert_eq!(all.bytes(), 0);
    }
}
