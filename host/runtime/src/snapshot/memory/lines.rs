//! Encodes the differences between a memory and its image.

/// Compaction compares blocks, then lines, and stores the words that differ. Every page size is a multiple of all.
pub(super) const BLOCK: usize = 4 << 10;
pub(super) const LINE: usize = WORD * u32::BITS as usize;
const WORD: usize = size_of::<u32>();

/// Compares inline. `==` would call `memcmp` for each line, which costs more than the comparison.
#[inline]
pub(super) fn is_same_line(line: &[u8; LINE], other: &[u8; LINE]) -> bool {
    const COUNT: usize = LINE / size_of::<u128>();
    // Safe conversions and iterators are calls in an unoptimised build, where they would be much slower than `==`.
    // SAFETY: the sizes are equal, and any bytes are a valid integer.
    let [words, others] = unsafe { std::mem::transmute::<[[u8; LINE]; 2], [[u128; COUNT]; 2]>([*line, *other]) };
    let mut difference = 0;
    let mut index = 0;
    while index < COUNT {
        difference |= words[index] ^ others[index];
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
