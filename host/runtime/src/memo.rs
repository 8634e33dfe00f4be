//! What a run has received from outside, for its repeat after a conflict.
//!
//! The repeat gets the earlier response to each identical request. So that its requests are identical, it also gets the
//! same random seed, and up to the last request the same readings of the wall clock and the same values drawn with SQL.

mod draws;
mod exchange;

use std::{sync::Arc, time::Duration};

use hyper::Request;
use parking_lot::Mutex;
use sprag_core::sql::Rows;
use tokio::time::Instant;
use wasmtime_wasi_http::WasiBody;

use self::{draws::Draws, exchange::RequestHead};
pub(crate) use self::{draws::QueryKey, exchange::Exchange};

/// Later readings are not kept, so a repeat gets the current time for them.
const MAX_READINGS: usize = 10_000;

/// The seed of a message's or step's outgoing ids, and the number of its attempt.
pub(crate) type RunId = (Option<String>, u32);

/// The memos of one delivery: one for its handler, or one for each step that it tries.
#[derive(Default)]
pub struct RunMemos(Mutex<Vec<(RunId, Arc<Memo>)>>);

impl RunMemos {
    /// Whether a redelivery would repeat a request.
    pub fn has_requests(&self) -> bool {
        self.0.lock().iter().any(|(_, memo)| memo.0.lock().has_requests())
    }

    /// Whether the runs can be repeated without sending a request again.
    pub fn are_repeatable(&self) -> bool {
        self.0.lock().iter().all(|(_, memo)| memo.is_repeatable())
    }

    /// Whether a repeat has diverged since the last call, and has to run again with new random or sequence numbers.
    pub fn take_divergence(&self) -> bool {
        let mut has_diverged = false;
        for (_, memo) in self.0.lock().iter() {
            has_diverged |= std::mem::take(&mut memo.0.lock().needs_restart);
        }
        has_diverged
    }

    /// Frees the responses, although an idle instance may still refer to this.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// The memo for a run that begins. It keeps up to `budget` bytes of responses and drawn results.
    pub(crate) fn begin(&self, id: RunId, budget: usize) -> Arc<Memo> {
        let earlier = self.take(&id).map(|memo| std::mem::take(&mut *memo.0.lock()));
        let content = match earlier.filter(Content::has_requests) {
            Some(content) => content.rewind(),
            None => Content { budget: Arc::new(Mutex::new(budget)), ..Content::default() },
        };
        let memo = Arc::new(Memo(Mutex::new(Content { started: Some(Instant::now()), ..content })));
        self.0.lock().push((id, Arc::clone(&memo)));
        memo
    }

    pub(crate) fn move_to(&self, other: &Self, id: RunId) {
        if let Some(memo) = self.take(&id) {
            other.take(&id);
            other.0.lock().push((id, memo));
        }
    }

    fn take(&self, id: &RunId) -> Option<Arc<Memo>> {
        let mut memos = self.0.lock();
        let index = memos.iter().position(|(other, _)| other == id)?;
        Some(memos.swap_remove(index).1)
    }
}

pub(crate) struct Memo(Mutex<Content>);

#[derive(Default)]
struct Content {
    /// `None` once the run has ended.
    started: Option<Instant>,
    seed: Option<[u8; 32]>,
    draws: Draws,
    /// This run has the seed or the drawn results of an earlier one.
    reuses_values: bool,
    /// The most requests that an earlier run with these values has made.
    last_requests: usize,
    has_diverged: bool,
    needs_restart: bool,
    /// The latest request is new, although an earlier run has sent others that this one has not repeated.
    has_difference: bool,
    readings: Vec<Duration>,
    next_reading: usize,
    /// How many readings preceded the last request.
    readings_before_request: usize,
    /// The exchanges of earlier runs that this run has not repeated yet.
    earlier: Vec<Arc<Exchange>>,
    current: Vec<Arc<Exchange>>,
    /// The requests of this run that have no response yet.
    pending: usize,
    budget: Arc<Mutex<usize>>,
}

impl Content {
    fn has_requests(&self) -> bool {
        !self.earlier.is_empty() || !self.current.is_empty()
    }

    fn rewind(mut self) -> Self {
        self.last_requests = self.last_requests.max(self.current.len());
        self.draws.rewind(self.has_diverged, &mut self.budget.lock());
        if std::mem::take(&mut self.has_diverged) {
            self.last_requests = 0;
            self.seed = None;
        }
        self.reuses_values = self.seed.is_some() || !self.draws.is_empty();
        self.readings.truncate(self.readings_before_request);
        self.current.append(&mut self.earlier);
        Self { next_reading: 0, pending: 0, earlier: self.current, current: Vec::new(), ..self }
    }
}

pub(crate) enum Lookup {
    /// An earlier run has sent this request.
    Repeated(Arc<Exchange>),
    /// The request must not be sent, because it could use an earlier nonce or key for other content.
    Diverged,
    /// The request has to be sent, and its result recorded in the exchange. An earlier run may have cancelled it.
    New(Box<Request<WasiBody>>, Arc<Exchange>),
}

impl Memo {
    pub(crate) fn seed(&self, fresh: [u8; 32]) -> [u8; 32] {
        *self.0.lock().seed.get_or_insert(fresh)
    }

    /// `None` once the run has ended.
    pub(crate) fn run_age(&self) -> Option<Duration> {
        self.0.lock().started.map(|started| started.elapsed())
    }

    /// A handler that ends by itself cancels its open requests. One that a conflict has stopped still needs them.
    pub(crate) fn end_run(&self, was_stopped: bool) {
        let mut content = self.0.lock();
        if let Some(started) = content.started.take().filter(|_| !was_stopped) {
            content.current.iter().for_each(|exchange| exchange.end_wait(started.elapsed()));
        }
    }

    pub(crate) fn wall_clock(&self, now: Duration) -> Duration {
        let mut content = self.0.lock();
        let index = content.next_reading;
        if index == MAX_READINGS {
            return now;
        }
        if index == content.readings.len() {
            content.readings.push(now);
        }
        content.next_reading += 1;
        content.readings[index]
    }

    /// Each earlier result of a drawn query is used once, in the order of its executions.
    pub(crate) fn repeat_draw(&self, key: QueryKey) -> Option<Rows> {
        self.0.lock().draws.repeat(key)
    }

    pub(crate) fn keep_draw(&self, key: QueryKey, rows: &Rows) {
        let Content { draws, budget, .. } = &mut *self.0.lock();
        draws.keep(key, rows, &mut budget.lock());
    }

    /// If the run has got an earlier number of a sequence, returns true. It must then end, and its repeats call `nextval`.
    pub(crate) fn restart_with_sequences(&self) -> bool {
        let mut content = self.0.lock();
        let has_earlier_number = content.draws.require_sequences();
        content.needs_restart |= has_earlier_number;
        has_earlier_number
    }

    /// Whether the run can end now without its repeat sending a request again.
    pub(crate) fn is_repeatable(&self) -> bool {
        let content = self.0.lock();
        content.pending == 0
            && content.draws.is_repeatable()
            && content.current.iter().all(|exchange| exchange.is_repeatable())
    }

    /// Must be followed by [`Self::end_request`] once the result is known or the request is cancelled.
    pub(crate) fn begin_request(&self) {
        let mut content = self.0.lock();
        content.pending += 1;
        content.draws.note_request();
        content.readings_before_request = content.readings_before_request.max(content.next_reading);
    }

    pub(crate) fn end_request(&self) {
        let mut content = self.0.lock();
        // A repeat may have taken the content.
        content.pending = content.pending.saturating_sub(1);
    }

    /// Whether the request that was just looked up takes the place of a different one.
    pub(crate) fn take_difference(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_difference)
    }

    /// Each earlier response is used once, so a run that polls gets the responses in their order.
    pub(crate) async fn look_up(&self, request: Request<WasiBody>) -> Lookup {
        let (parts, mut body) = request.into_parts();
        let head = RequestHead::of(&parts);
        let longest = self.0.lock().earlier.iter().filter_map(|it| Some(it.sent_body(&head)?.length)).max();
        let mut digest = None;
        if let Some(longest) = longest {
            (body, digest) = exchange::read_ahead(body, &head, longest).await;
        }
        let mut content = self.0.lock();
        if digest.is_some()
            && let Some(index) = content.earlier.iter().position(|it| it.sent_body(&head) == digest)
        {
            let exchange = content.earlier.remove(index);
            content.current.push(Arc::clone(&exchange));
            if exchange.has_result() {
                return Lookup::Repeated(exchange);
            }
            return Lookup::New(Box::new(Request::from_parts(parts, body)), exchange);
        }
        if content.has_diverged || content.reuses_values && content.current.len() < content.last_requests {
            content.has_diverged = true;
            content.needs_restart = true;
            return Lookup::Diverged;
        }
        content.has_difference = !content.earlier.is_empty();
        let exchange = Exchange::new(head, Arc::clone(&content.budget));
        content.current.push(Arc::clone(&exchange));
        Lookup::New(Box::new(Request::from_parts(parts, exchange.record_request(body))), exchange)
    }
}
