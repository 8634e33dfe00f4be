//! Makes a run depend on its seed alone.
//!
//! Virtual time and jitter come from `sprag_clock`. Three other things would differ between runs:
//!
//! - **The system's randomness** gives ids, and the keys of every `HashMap`. This binary defines `getrandom`, which
//!   takes the place of the C library's, and a simulation's thread gets bytes from its seed.
//! - **Tokio's generator** orders the branches of `select!` and the receivers of a `watch` channel. Tokio derives its
//!   seed from such a key and from the number of runtimes that the process has built, so each run needs a new process.
//! - **Blocking tasks** would finish at any moment. Here they run only while the runtime's own thread waits for them.

use std::{cell::Cell, mem::forget, sync::Arc, thread, time::Duration};

use parking_lot::{Condvar, Mutex};
use sprag_clock::VirtualClock;
use sprag_core::time::Timestamp;
use tokio::runtime::{Builder, Runtime};

/// 2026-03-02T09:00:00Z.
const START: Timestamp = Timestamp(1_772_442_000_000);
/// The scenarios' futures are large in a debug build.
const STACK_SIZE: usize = 32 << 20;

thread_local! {
    /// The state of a linear congruential generator. `None` on threads that use the system's randomness.
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Calls `run` on a new thread, because a thread keeps the first hash keys that it draws.
pub(super) fn on_seeded_thread<T: Send>(seed: u64, run: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let seeded = move || {
            ENTROPY.set(Some(seed));
            run()
        };
        let thread = thread::Builder::new().stack_size(STACK_SIZE).spawn_scoped(scope, seeded);
        thread.expect("the system can start a thread").join().expect("the simulation catches its panics")
    })
}

/// Runs `future` on virtual time. The runtime is leaked, since its shutdown would wait for a held blocking task.
pub(super) fn simulate<T>(seed: u64, future: impl Future<Output = T>) -> T {
    let runtime = Box::leak(Box::new(runtime()));
    runtime.block_on(async {
        forget(VirtualClock::running(START, seed).inject());
        future.await
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockingThread {
    Absent,
    Held,
    Running,
}

/// The pool has one thread, which ends when its queue is empty. Tokio names a thread just before it starts it.
fn runtime() -> Runtime {
    let gate = Arc::new((Mutex::new(BlockingThread::Absent), Condvar::new()));
    let [on_spawn, on_start, on_stop, on_idle] = [(); 4].map(|()| Arc::clone(&gate));
    let mut builder = Builder::new_current_thread();
    builder.enable_all().start_paused(true).max_blocking_threads(1).thread_keep_alive(Duration::ZERO);
    builder.thread_name_fn(move || {
        *on_spawn.0.lock() = BlockingThread::Held;
        "blocking".to_owned()
    });
    builder.on_thread_start(move || {
        let (state, changed) = &*on_start;
        changed.wait_while(&mut state.lock(), |state| *state != BlockingThread::Running);
    });
    builder.on_thread_stop(move || {
        let (state, changed) = &*on_stop;
        *state.lock() = BlockingThread::Absent;
        changed.notify_all();
    });
    builder.on_thread_park(move || {
        let (state, changed) = &*on_idle;
        let mut state = state.lock();
        if *state == BlockingThread::Held {
            *state = BlockingThread::Running;
            changed.notify_all();
            changed.wait_while(&mut state, |state| *state == BlockingThread::Running);
        }
    });
    builder.build().expect("the system can create a runtime")
}

/// # Safety
///
/// As for getrandom(2): `buffer` must be valid for writes of `length` bytes.
#[expect(unsafe_code, reason = "the standard library offers no other way to seed its hash maps")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: libc::c_uint) -> isize {
    let Some(mut state) = ENTROPY.get() else {
        // SAFETY: The arguments are the caller's, and the system call has the same contract.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };
    for offset in 0..length {
        // Knuth's MMIX constants. The high bits are the most random.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        // SAFETY: The offset is less than `length`.
        unsafe { buffer.add(offset).write((state >> 56) as u8) };
    }
    ENTROPY.set(Some(state));
    length.cast_signed()
}
