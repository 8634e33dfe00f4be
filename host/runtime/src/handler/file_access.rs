//! Keeps a guest's blocking file I/O from exhausting the host.
//!
//! A system call cannot be cancelled when a run times out. Guests therefore cannot open FIFOs, sockets or devices, which
//! block by design. A regular file can block too, for example on a stalled network mount, so a handler with granted
//! folders runs on threads of its own and starts no more of them while too many are stuck.

use std::{sync::Arc, thread, time::Duration};

use sprag_core::{outcome::kind, run::End};
use tokio::{runtime::Handle, sync::oneshot};
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::{
    filesystem::WasiFilesystemView as _,
    p2::bindings::filesystem::types::{
        Descriptor, DescriptorFlags, DescriptorType, ErrorCode, HostDescriptor as _, OpenFlags, PathFlags,
    },
};

use super::Handler;
use crate::{
    input::{RunInput, RunOutput},
    run_clock::RunClock,
    run_state::RunState,
};

/// Must be the version that `wasmtime-wasi` links. Guests built for earlier 0.2 versions resolve to it.
const FILESYSTEM: &str = "wasi:filesystem/types@0.2.12";
/// A handler with this many stuck threads starts no further runs.
const MAX_STUCK_THREADS: usize = 16;
/// Time beyond `limits.time` in which a thread that is not blocked reports its own, more specific result.
const GRACE: Duration = Duration::from_secs(1);

/// Replaces WASI's `open-at` with one that refuses special files.
pub(super) fn refuse_special_files(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    type Arguments = (Resource<Descriptor>, PathFlags, String, OpenFlags, DescriptorFlags);
    linker.allow_shadowing(true).instance(FILESYSTEM)?.func_wrap_async(
        "[method]descriptor.open-at",
        |mut store, (directory, path_flags, path, open_flags, flags): Arguments| {
            Box::new(async move {
                use DescriptorType::{Directory, RegularFile, SymbolicLink};
                let mut files = store.data_mut().filesystem();
                // If this fails, `open_at` either creates the file or reports the error.
                let stat = files.stat_at(Resource::new_borrow(directory.rep()), path_flags, path.clone()).await;
                if stat.is_ok_and(|stat| !matches!(stat.type_, Directory | RegularFile | SymbolicLink)) {
                    return Ok((Err(ErrorCode::Unsupported),));
                }
                match files.open_at(directory, path_flags, path, open_flags, flags).await {
                    Ok(file) => Ok((Ok(file),)),
                    Err(error) => Ok((Err(error.downcast()?),)),
                }
            })
        },
    )?;
    linker.allow_shadowing(false);
    Ok(())
}

/// Records a thread as stuck when its caller stops waiting, whether by timeout or by cancellation.
struct RunThread<'a> {
    handler: &'a Handler,
    thread: Option<thread::JoinHandle<()>>,
}

impl Drop for RunThread<'_> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.handler.runtime.inner.stuck_threads.lock().push((self.handler.name().clone(), thread));
        }
    }
}

impl Handler {
    pub(super) async fn execute_on_thread(&self, input: Arc<RunInput>) -> RunOutput {
        let started = sprag_clock::real::instant();
        self.try_on_thread(input).await.unwrap_or_else(|end| RunOutput::empty(end, started.elapsed(), true))
    }

    async fn try_on_thread(&self, input: Arc<RunInput>) -> Result<RunOutput, End> {
        let stuck = self.stuck_threads();
        if stuck >= MAX_STUCK_THREADS {
            return Err(End::transient(format!(
                "{stuck} earlier runs of {} are still blocked in file I/O; check the file system of its folders",
                self.name()
            )));
        }
        let handler = self.this.upgrade().expect("the caller holds the handler");
        let (executor, span) = (Handle::current(), tracing::Span::current());
        let (mut reply, result) = oneshot::channel();
        let clock = RunClock::start_blocking(self.config().limits.time);
        let thread_clock = Arc::clone(&clock);
        let run = async move {
            tokio::select! {
                biased;
                () = reply.closed() => {}
                // Sending fails only if the caller has stopped waiting.
                output = handler.execute(input, thread_clock) => drop(reply.send(output)),
            }
        };
        let thread = thread::Builder::new()
            .name("sprag-guest".into())
            .spawn(move || span.in_scope(|| executor.block_on(run)))
            .map_err(|error| End::transient(format!("cannot start a thread for the handler: {error}")))?;
        let mut guard = RunThread { handler: self, thread: Some(thread) };
        let output = tokio::select! {
            biased;
            output = result => output,
            () = clock.wait_until_over(GRACE) => {
                let text = format!("the run was blocked in file I/O after {}", clock.describe_limit());
                return Err(End::failed(kind::TIMEOUT, text));
            }
        };
        guard.thread.take();
        output.map_err(|_| End::transient("the handler's thread panicked; see the host's log".to_owned()))
    }

    /// Counts by name, so that redeploying a handler does not reset its limit.
    fn stuck_threads(&self) -> usize {
        let mut threads = self.runtime.inner.stuck_threads.lock();
        threads.retain(|(_, thread)| !thread.is_finished());
        threads.iter().filter(|(name, _)| name == self.name()).count()
    }
}
