//! WASI's random numbers: a ChaCha20 keystream under a 256-bit seed that is new for each run.
//!
//! Recordings store only the seed, so the derivation is part of their format.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use wasmtime::{Result, ensure};
use wasmtime_wasi::{
    WasiView as _,
    p2::bindings::random::{insecure, insecure_seed, random},
};

use crate::run_state::RunState;

/// Bytes per call. The host generates them before it knows whether the guest has room for them.
const MAX_BYTES: u64 = 1 << 20;

/// Each interface has its own stream, so a version that adds a hash map still draws the same UUIDs in a replay.
#[derive(Clone, Copy)]
enum Stream {
    Secure,
    Insecure,
    HashSeed,
}

pub(crate) struct Generator {
    pub(crate) seed: [u8; 32],
    calls: [u64; 3],
}

impl Generator {
    fn bytes(&mut self, stream: Stream, len: usize) -> Vec<u8> {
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

impl RunState {
    fn new_seed(&mut self) -> Result<[u8; 32]> {
        if let Some(environment) = &self.input.environment {
            return Ok(environment.seed());
        }
        // Wasmtime's secure generator, which the operating system seeds.
        let bytes = random::Host::get_random_bytes(self.ctx().ctx.random(), 32)?;
        Ok(bytes[..].try_into()?)
    }

    fn random_bytes(&mut self, stream: Stream, len: u64) -> Result<Vec<u8>> {
        ensure!(len <= MAX_BYTES, "{len} random bytes were requested; the limit is {MAX_BYTES} per call");
        let generator = match self.generator.take() {
            Some(generator) => generator,
            None => Generator { seed: self.new_seed()?, calls: [0; 3] },
        };
        Ok(self.generator.insert(generator).bytes(stream, len as usize))
    }

    fn random_u64(&mut self, stream: Stream) -> Result<u64> {
        Ok(u64::from_le_bytes(self.random_bytes(stream, 8)?[..].try_into()?))
    }
}

impl random::Host for RunState {
    fn get_random_bytes(&mut self, len: u64) -> Result<Vec<u8>> {
        self.random_bytes(Stream::Secure, len)
    }

    fn get_random_u64(&mut self) -> Result<u64> {
        self.random_u64(Stream::Secure)
    }
}

impl insecure::Host for RunState {
    fn get_insecure_random_bytes(&mut self, len: u64) -> Result<Vec<u8>> {
        self.random_bytes(Stream::Insecure, len)
    }

    fn get_insecure_random_u64(&mut self) -> Result<u64> {
        self.random_u64(Stream::Insecure)
    }
}

impl insecure_seed::Host for RunState {
    fn insecure_seed(&mut self) -> Result<(u64, u64)> {
        Ok((self.random_u64(Stream::HashSeed)?, self.random_u64(Stream::HashSeed)?))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_output_is_the_chacha20_keystream_and_never_repeats() {
        let mut generator = Generator { seed: [0; 32], calls: [0; 3] };
        let streams = [Stream::Secure, Stream::Insecure, Stream::HashSeed].repeat(100);
        let draws: Vec<_> = streams.into_iter().map(|stream| generator.bytes(stream, 16)).collect();
        // RFC 8439, appendix A.1, test vector 2.
        assert_eq!(draws[0], 0x9f07_e7be_5551_387a_98ba_977c_732d_080d_u128.to_be_bytes());
        assert_eq!(draws.iter().collect::<BTreeSet<_>>().len(), 300);
    }
}
