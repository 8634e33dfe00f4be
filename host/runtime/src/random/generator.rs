//! The keystream of one run's seed.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

/// Each interface has its own stream, so a version that adds a hash map still draws the same UUIDs in a replay.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    Secure,
    Insecure,
    HashSeed,
}

#[derive(Clone)]
pub(crate) struct Generator {
    pub(crate) seed: [u8; 32],
    calls: [u64; 3],
}

impl Generator {
    pub(crate) fn new(seed: [u8; 32]) -> Self {
        Self { seed, calls: [0; 3] }
    }

    pub(super) fn bytes(&mut self, stream: Stream, len: usize) -> Vec<u8> {
        let calls = &mut self.calls[stream as usize];
        let mut nonce = [stream as u8; 12];
        nonce[4..].copy_from_slice(&calls.to_le_bytes());
        *calls += 1;
        // `ring` exposes the cipher only as an AEAD. Encrypting zeros yields its keystream.
        let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.seed).expect("the key has 256 bits"));
        let mut bytes = vec![0; len];
        let _tag = key
            .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .expect("the length is within the cipher's limit");
        bytes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_output_is_the_chacha20_keystream_and_never_repeats() {
        let mut generator = Generator::new([0; 32]);
        let streams = [Stream::Secure, Stream::Insecure, Stream::HashSeed].repeat(100);
        let draws: Vec<_> = streams.into_iter().map(|stream| generator.bytes(stream, 16)).collect();
        // RFC 8439, appendix A.1, test vector 2.
        assert_eq!(draws[0], 0x9f07_e7be_5551_387a_98ba_977c_732d_080d_u128.to_be_bytes());
        assert_eq!(draws.iter().collect::<BTreeSet<_>>().len(), 300);
    }
}
