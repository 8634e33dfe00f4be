//! WASI's random numbers: a ChaCha20 keystream under a 256-bit seed that is new for each run.
//!
//! Recordings store only the seed, so the derivation is part of their format.

mod generator;

use wasmtime::{Result, ensure};
use wasmtime_wasi::{
    WasiView as _,
    p2::bindings::random::{insecure, insecure_seed, random},
};

pub(crate) use self::generator::Generator;
use self::generator::Stream;
use crate::run_state::RunState;

/// Bytes per call. The host generates them before it knows whether the guest has room for them.
const MAX_BYTES: u64 = 1 << 20;

impl RunState {
    fn new_seed(&mut self) -> Result<[u8; 32]> {
        if let Some(environment) = &self.input.environment {
            return Ok(environment.seed());
        }
        // Wasmtime's secure generator, which the operating system seeds.
        let bytes = random::Host::get_random_bytes(self.ctx().ctx.random(), 32)?;
        let fresh = bytes[..].try_into()?;
        Ok(self.memo().map_or(fresh, |memo| memo.seed(fresh)))
    }

    fn random_bytes(&mut self, stream: Stream, len: u64) -> Result<Vec<u8>> {
        ensure!(len <= MAX_BYTES, "{len} random bytes were requested; the limit is {MAX_BYTES} per call");
        if let Some(workflow) = &mut self.workflow
            && !workflow.is_in_step()
        {
            return Ok(workflow.generator.bytes(stream, len as usize));
        }
        let generator = match self.generator.take() {
            Some(generator) => generator,
            None => Generator::new(self.new_seed()?),
        };
        Ok(self.generator.insert(generator).bytes(stream, len as usize))
    }

    fn random_u64(&mut self, stream: Stream) -> Result<u64> {
        Ok(u64::from_le_bytes(self.random_bytes(stream, 8)?[..].try_into()?))
    }
}

impl random::Host for RunState {
    fn get_random_bytes(&mut self, len: u64) -> Result<Vec<u8>> {
        self.check_draw(len)?;
        self.random_bytes(Stream::Secure, len)
    }

    fn get_random_u64(&mut self) -> Result<u64> {
        self.check_draw(8)?;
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
