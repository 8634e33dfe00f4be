//! Encodes the differences between a memory and its image.

/// Compaction compares blocks, then lines, and stores the words that differ. Every page size is a multiple of all.
pub(super) const BLOCK: usize = 4 << 10;
pub(super) const LINE: usize = WORD * u32::BITS as usize;
const WORD: usize = size_of::<u32>();

/// Compares inline. `==` would call `memcmp` for each line, which costs more than the comparison.
#[inline]
pub(super) fn is_same_line(line: &[u8; LINE], other: &[u8; LINE]) -> bool {
    let (words, others) = (line.as_chunks::<16>().0, other.as_chunks::<16>().0);
    let mut difference = 0;
    let mut index = 0;
    // Iterator adapters would be slow in an unoptimised build.
    while index < LINE / 16 {
        difference |= u128::from_ne_bytes(words[index]) ^ u128::from_ne_bytes(others[index]);
        index += 1;
    }
    difference == 0
}

/// Appends the line's offset, a bit mask of its modified words, and those words.
pub(super) fn encode_line(encoded: &mut Vec<u32>, offset: usize, line: &[u8], original: &[u8]) {
    encoded.extend([offset as u32, 0]);
    let mask = encoded.len() - 1;
    for (index, (word, original)) in line.as_chunks::<WORD>().0.iter().zip(original.as_chunks::<WORD>().0).enumerate() {
        if word != original {
            encoded[mask] |= 1 << index;
            encoded.push(u32::from_ne_bytes(*word));
        }
    }
}

/// Writes the words that [`encode_line`] has stored.
pub(super) fn apply_lines(memory: &mut [u8], lines: &[u32]) {
    let mut encoded = lines.iter().copied();
    while let Some((line, mut mask)) = encoded.next().zip(encoded.next()) {
        for word in encoded.by_ref().take(mask.count_ones() as usize) {
            let offset = line as usize + mask.trailing_zeros() as usize * WORD;
            mask &= mask - 1;
            memory[offset..offset + WORD].copy_from_slice(&word.to_ne_bytes());
        }
    }
}
