//! The contract's `compute` interface: `sprag-compute` within the run's limits.

pub(crate) mod state;

use std::task::Poll;

use sprag_compute::{Error, Hash, Scrypt, Task, zlib};
use wasmtime::Result;

use self::state::{ChargedStream, TemporaryCharge};
use crate::{bindings::sprag::handler::compute as wit, ends::Stop, limiter::charge_guest, run_state::RunState};

/// Less memory than this is not worth a request to the budget.
const UNCHARGED_BYTES: usize = 4 << 10;

type Bytes = Vec<u8>;

impl wit::Host for RunState {
    async fn hash_update(
        &mut self,
        algorithm: String,
        key: Option<Bytes>,
        state: Option<Bytes>,
        data: Bytes,
    ) -> Result<Bytes> {
        let hash = self.continue_hash(&algorithm, key.as_deref(), state.as_deref(), &data).await?;
        let saved = hash.save();
        if saved.is_none() {
            self.compute.unsaved_hash = Some(Box::new(hash));
        }
        Ok(saved.unwrap_or_default())
    }

    async fn hash_finish(
        &mut self,
        algorithm: String,
        key: Option<Bytes>,
        state: Option<Bytes>,
        data: Bytes,
        length: u32,
    ) -> Result<Bytes> {
        let _charge = self.reserve_memory(length as usize).await?;
        let hash = self.continue_hash(&algorithm, key.as_deref(), state.as_deref(), &data).await?;
        self.run_slices(hash.finish(length as usize)).await
    }

    async fn pbkdf2(
        &mut self,
        algorithm: String,
        password: Bytes,
        salt: Bytes,
        iterations: u32,
        length: u32,
    ) -> Result<Bytes> {
        let _charge = self.reserve_memory(length as usize).await?;
        self.run_slices(sprag_compute::pbkdf2(&algorithm, &password, &salt, iterations, length as usize)).await
    }

    async fn hkdf(&mut self, algorithm: String, key: Bytes, salt: Bytes, info: Bytes, length: u32) -> Result<Bytes> {
        self.run_slices(sprag_compute::hkdf(&algorithm, &key, &salt, &info, length as usize)).await
    }

    async fn scrypt(
        &mut self,
        password: Bytes,
        salt: Bytes,
        cost: u32,
        block_size: u32,
        parallelism: u32,
        length: u32,
    ) -> Result<Bytes> {
        let scrypt = Scrypt::new(cost, block_size, parallelism)?;
        let _charge = self.reserve_memory(scrypt.memory().saturating_add(length as usize)).await?;
        self.run_slices(scrypt.derive(&password, &salt, length as usize)).await
    }

    async fn zlib_open(&mut self, id: u64, options: wit::ZlibOptions) -> Result<()> {
        let options = from_guest(options);
        self.compute.evict_streams(self.shared.config.limits.memory.saturating_sub(options.memory()));
        let charge = self.charge_temporarily(options.memory()).await;
        self.compute.insert_stream(id, ChargedStream { stream: zlib::Stream::new(options)?, charge });
        Ok(())
    }

    async fn zlib_write(&mut self, id: u64, next_id: u64, input: Bytes, flush: u8) -> Result<Option<wit::ZlibOutput>> {
        let Some(mut charged) = self.compute.remove_stream(id) else { return Ok(None) };
        let zlib::Output { consumed, data, status } = charged.stream.write(&input, flush)?;
        if matches!(status, zlib::Status::Pending | zlib::Status::NeedsInput) {
            self.compute.insert_stream(next_id, charged);
        }
        Ok(Some(wit::ZlibOutput { consumed: consumed.try_into()?, data, status: to_guest(status) }))
    }

    async fn zlib_close(&mut self, id: u64) -> Result<()> {
        self.compute.remove_stream(id);
        Ok(())
    }
}

impl RunState {
    /// Between slices, it does what the epoch callback does for a guest that computes.
    async fn run_slices<T>(&mut self, mut task: Task<'_, T>) -> Result<T> {
        loop {
            if let Poll::Ready(result) = task.resume() {
                return Ok(result?);
            }
            if self.clock.remaining_work().is_zero() {
                self.note_timeout();
                return Err(Stop::Timeout.into());
            }
            self.clock.yield_cpu().await;
        }
    }

    /// Treats the memory of one call like growth of the guest.
    async fn reserve_memory(&mut self, bytes: usize) -> Result<Option<TemporaryCharge>> {
        if bytes <= UNCHARGED_BYTES {
            return Ok(None);
        }
        if self.limiter.check_growth(bytes).is_none() {
            return Err(Stop::Memory(self.limiter.denied.clone().unwrap_or_default()).into());
        }
        Ok(Some(self.charge_temporarily(bytes).await))
    }

    async fn charge_temporarily(&mut self, bytes: usize) -> TemporaryCharge {
        let charge = charge_guest(&self.clock, self.input.sql.as_deref(), bytes).await;
        TemporaryCharge::new(charge, &self.clock)
    }

    async fn continue_hash(
        &mut self,
        algorithm: &str,
        key: Option<&[u8]>,
        state: Option<&[u8]>,
        data: &[u8],
    ) -> Result<Hash> {
        let unsaved = self.compute.unsaved_hash.take();
        let mut hash = match state {
            Some([]) => *unsaved.ok_or(Error::InvalidState)?,
            saved => self.run_slices(Hash::start(algorithm, key, saved)).await?,
        };
        self.run_slices(hash.update(data)).await?;
        Ok(hash)
    }
}

fn from_guest(options: wit::ZlibOptions) -> zlib::Options {
    let format = match options.format {
        wit::ZlibFormat::Raw => zlib::Format::Raw,
        wit::ZlibFormat::Zlib => zlib::Format::Zlib,
        wit::ZlibFormat::Gzip => zlib::Format::Gzip,
        wit::ZlibFormat::Detect => zlib::Format::Detect,
    };
    let compression = options.compression.map(|wit::ZlibCompression { level, memory_level, strategy }| {
        zlib::Compression { level, memory_level, strategy }
    });
    zlib::Options { format, window_bits: options.window_bits, compression, dictionary: options.dictionary }
}

fn to_guest(status: zlib::Status) -> wit::ZlibStatus {
    match status {
        zlib::Status::Pending => wit::ZlibStatus::Pending,
        zlib::Status::NeedsInput => wit::ZlibStatus::NeedsInput,
        zlib::Status::Ended => wit::ZlibStatus::Ended,
        zlib::Status::Failed { code, message } => {
            wit::ZlibStatus::Failed(wit::ZlibError { code, message: message.to_owned() })
        }
    }
}
