//! Records live runs for comparison, and limits what that costs the live path.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use sprag_api::releases::Percent;
use sprag_core::{format::Decoded, message::Message};
use sprag_replay::RunResult;
use sprag_runtime::{Destinations, RunInput, RunOutput};
use sprag_worker::handlers::Handler;
use tokio::{
    sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore, mpsc},
    time::Instant,
};

use super::comparison::SampleOrigin;

const QUEUE_LENGTH: usize = 128;
/// For the bodies and recordings in the queue.
const QUEUE_BYTES: usize = 64 << 20;
/// A pause of this many times a comparison's duration leaves comparisons 4% of one core.
const PAUSE_FACTOR: u32 = 24;
/// A handler is idle after this long without a live run. A busy one has shorter gaps, while its batches commit.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// A finished live run.
pub(crate) struct Sample {
    pub(crate) origin: SampleOrigin,
    pub(crate) recording: Bytes,
    pub(crate) message: Arc<Message>,
    pub(crate) decoded: Arc<Decoded>,
    pub(crate) destinations: Arc<dyn Destinations>,
    reserved_bytes: OwnedSemaphorePermit,
}

pub(crate) struct Sampler {
    share: Percent,
    recording_limit: usize,
    queue: mpsc::Sender<Sample>,
    free_bytes: Arc<Semaphore>,
    throttle: Arc<ShadowThrottle>,
    dropped: AtomicU64,
}

impl Sampler {
    pub(crate) fn new(
        share: Percent,
        recording_limit: usize,
        throttle: Arc<ShadowThrottle>,
    ) -> (Self, mpsc::Receiver<Sample>) {
        let (queue, samples) = mpsc::channel(QUEUE_LENGTH);
        let free_bytes = Arc::new(Semaphore::new(QUEUE_BYTES));
        (Self { share, recording_limit, queue, free_bytes, throttle, dropped: 0.into() }, samples)
    }

    pub(crate) fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Relaxed)
    }

    /// Returns the output that `live` would have had without the trial.
    pub(crate) async fn run(&self, live: &dyn Handler, mut input: RunInput) -> RunOutput {
        self.throttle.live_runs.fetch_add(1, Relaxed);
        let _running = Arc::clone(&self.throttle.running);
        if input.is_query() || !self.includes(&input) {
            return live.run(input).await;
        }
        let keeps_success = input.record_success;
        // Room is reserved first, so that a run that will be dropped does not pay for a recording.
        let reserved = self.reserve(&input);
        input.record_success |= reserved.is_some();
        let mut output = live.run(input).await;

        let recording = output.unit.recording.clone();
        if recording.is_some() && !keeps_success && !RunResult::from(&output.end).status.is_failure() {
            output.unit.recording = None;
        }
        // These runs say nothing about the handler, and the worker repeats them.
        if output.interruption.is_some() {
            return output;
        }
        if let Some((slot, mut sample)) = reserved
            && let Some(recording) = recording
        {
            let unused =
                sample.reserved_bytes.num_permits().saturating_sub(sample.message.body.len() + recording.len());
            drop(sample.reserved_bytes.split(unused));
            slot.send(Sample { recording, ..sample });
        } else {
            self.dropped.fetch_add(1, Relaxed);
        }
        output
    }

    /// Decides by a hash of the message's identity, because every n-th message could always be of the same type.
    fn includes(&self, input: &RunInput) -> bool {
        self.share == Percent::ALL || {
            let mut hasher = DefaultHasher::new();
            input.source.hash(&mut hasher);
            (hasher.finish() as f64) < self.share.fraction() * u64::MAX as f64
        }
    }

    /// A place in the queue, and a sample that lacks only its recording. One that may exceed [`QUEUE_BYTES`] needs an
    /// empty queue.
    fn reserve(&self, input: &RunInput) -> Option<(mpsc::Permit<'_, Sample>, Sample)> {
        let slot = self.queue.try_reserve().ok()?;
        let most = input.message.body.len().saturating_add(self.recording_limit).min(QUEUE_BYTES);
        let sample = Sample {
            reserved_bytes: Arc::clone(&self.free_bytes).try_acquire_many_owned(most as u32).ok()?,
            origin: SampleOrigin {
                endpoint: input.endpoint.clone(),
                event_id: input.event_id.clone(),
                event_type: input.event_type.clone(),
                session: input.session.clone(),
            },
            recording: Bytes::new(),
            message: Arc::clone(&input.message),
            decoded: Arc::clone(&input.decoded),
            destinations: Arc::clone(&input.destinations),
        };
        Some((slot, sample))
    }
}

/// Runs the comparisons of all of a host's trials one at a time, and slows them down while a live handler is busy.
#[derive(Default)]
pub(crate) struct ShadowThrottle {
    live_runs: AtomicU64,
    /// Each live run in progress holds a clone.
    running: Arc<()>,
    turn: Mutex<LiveActivity>,
}

/// What the last pause saw of the live runs.
#[derive(Default)]
pub(crate) struct LiveActivity {
    live_runs: u64,
    busy_until: Option<Instant>,
}

impl ShadowThrottle {
    /// Hold the result during a comparison and its pause.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, LiveActivity> {
        self.turn.lock().await
    }

    /// Pauses after a comparison that took `worked`, but no longer than the live handlers stay busy.
    pub(crate) async fn pause(&self, seen: &mut LiveActivity, worked: Duration) {
        let end = Instant::now() + worked * PAUSE_FACTOR;
        loop {
            let now = Instant::now();
            let live_runs = self.live_runs.load(Relaxed);
            if live_runs != seen.live_runs || Arc::strong_count(&self.running) > 1 {
                *seen = LiveActivity { live_runs, busy_until: Some(now + IDLE_AFTER) };
            }
            let until = end.min(seen.busy_until.unwrap_or(now));
            if until <= now {
                // A comparison may never have to wait, and must not keep the thread from other tasks.
                return tokio::task::yield_now().await;
            }
            tokio::time::sleep_until(until).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use sprag_core::{
        ids::{Digest, HandlerName},
        run::{End, UnitOfWork},
    };
    use sprag_macros::async_trait;
    use sprag_runtime::{Interruption, RunMode};

    use super::*;

    /// Does what the event type says, and records when the runtime would.
    struct Live(HandlerName);

    #[async_trait]
    impl Handler for Live {
        fn name(&self) -> &HandlerName {
            &self.0
        }

        fn digest(&self) -> Digest {
            Digest::of(b"")
        }

        async fn run(&self, input: RunInput) -> RunOutput {
            let action = input.event_type.as_str();
            let end = if action == "complete" { End::Done } else { End::transient(action) };
            let recording = (input.record_success || end != End::Done).then(|| vec![0; 1 << 10].into());
            let unit = UnitOfWork { recording, ..UnitOfWork::default() };
            let interruption = match action {
                "outage" => Some(Interruption::Store),
                "http" => Some(Interruption::Batch),
                _ => None,
            };
            RunOutput { unit, interruption, ..RunOutput::empty(end, Duration::ZERO, false) }
        }
    }

    fn input(action: &str) -> RunInput {
        RunInput { event_type: action.into(), ..RunInput::default() }
    }

    async fn run(sampler: &Sampler, input: RunInput) -> RunOutput {
        sampler.run(&Live("orders".into()), input).await
    }

    #[tokio::test]
    async fn the_output_keeps_only_a_recording_that_it_would_have_had() {
        let (sampler, mut samples) = Sampler::new(Percent::ALL, 1 << 10, Arc::default());
        for (action, record_success, is_kept) in
            [("complete", false, false), ("complete", true, true), ("fail", false, true)]
        {
            let output = run(&sampler, RunInput { record_success, ..input(action) }).await;
            assert_eq!(output.unit.recording.is_some(), is_kept, "{action}");
            assert_eq!(samples.try_recv().unwrap().recording.len(), 1 << 10);
        }
    }

    #[tokio::test]
    async fn queries_and_runs_that_will_be_repeated_are_ignored() {
        let (sampler, samples) = Sampler::new(Percent::ALL, 1 << 10, Arc::default());
        run(&sampler, input("outage")).await;
        run(&sampler, RunInput { mode: RunMode::Speculative, ..input("http") }).await;
        run(&sampler, RunInput { mode: RunMode::Query, ..input("complete") }).await;
        assert_eq!((samples.len(), sampler.take_dropped()), (0, 0));
    }

    #[tokio::test]
    async fn a_full_queue_drops_and_counts() {
        // With the second limit, two recordings leave just enough bytes to reserve a third.
        for (limit, capacity) in [(1 << 10, QUEUE_LENGTH), (QUEUE_BYTES - (2 << 10), 3)] {
            let (sampler, mut samples) = Sampler::new(Percent::ALL, limit, Arc::default());
            for _ in 0..capacity + 5 {
                run(&sampler, input("complete")).await;
            }
            assert_eq!((samples.len(), sampler.take_dropped()), (capacity, 5));
            samples.try_recv().unwrap();
            run(&sampler, input("complete")).await;
            assert_eq!((samples.len(), sampler.take_dropped()), (capacity, 0));
        }
    }

    #[tokio::test]
    async fn messages_outside_the_sample_are_not_counted_as_dropped() {
        let (sampler, samples) = Sampler::new("5%".parse().unwrap(), 1 << 10, Arc::default());
        for number in 0..1_000 {
            run(&sampler, RunInput { source: number.to_string(), ..input("complete") }).await;
        }
        assert!((25..=75).contains(&samples.len()), "{}", samples.len());
        assert_eq!(sampler.take_dropped(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn comparisons_pause_only_while_the_handler_is_busy() {
        let (sampler, _samples) = Sampler::new(Percent::ALL, 1 << 10, Arc::default());
        let throttle = &sampler.throttle;
        let mut turn = throttle.turn().await;
        for (has_live_run, worked_ms, paused_ms) in [(false, 2, 0), (true, 2, 48), (true, 1_000, 100), (false, 2, 0)] {
            if has_live_run {
                run(&sampler, input("complete")).await;
            }
            let started = Instant::now();
            throttle.pause(&mut turn, Duration::from_millis(worked_ms)).await;
            assert_eq!(started.elapsed().as_millis(), paused_ms);
        }
        let _long_run = Arc::clone(&throttle.running);
        let started = Instant::now();
        throttle.pause(&mut turn, Duration::from_millis(200)).await;
        assert_eq!(started.elapsed().as_millis(), 4_800);
    }
}
