//! The queue of commands that wait for the writer.

use std::{
    collections::VecDeque,
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::tx::{Effects, Tx};
use crate::{
    error::Stop,
    index::{Change, Pin},
};

/// A pin that is added to a command after it was queued.
pub(crate) type LatePin = Arc<Mutex<Option<Pin>>>;

pub(crate) trait Command: Send {
    /// Starts again if the group is rolled back.
    fn poll(&mut self, tx: &mut Tx<'_>, context: &mut Context<'_>) -> Poll<Result<(), Stop>>;
    fn reply(self: Box<Self>, outcome: Result<(), Stop>);
}

struct Call<F, T> {
    apply: F,
    value: Option<T>,
    reply: oneshot::Sender<Result<T, Stop>>,
}

impl<F, T> Command for Call<F, T>
where
    F: FnMut(&mut Tx<'_>, &mut Context<'_>) -> Poll<Result<T, Stop>> + Send,
    T: Send,
{
    fn poll(&mut self, tx: &mut Tx<'_>, context: &mut Context<'_>) -> Poll<Result<(), Stop>> {
        self.value = Some(ready!((self.apply)(tx, context))?);
        Poll::Ready(Ok(()))
    }

    fn reply(self: Box<Self>, outcome: Result<(), Stop>) {
        let value = self.value.ok_or_else(|| Stop::Unavailable("the command was not run".into()));
        // The caller may have been cancelled.
        let _ = self.reply.send(outcome.and(value));
    }
}

/// A command with what the writer needs to finish it.
pub(crate) struct Queued {
    pub(crate) command: Box<dyn Command>,
    /// Removed when the command has ended, either way.
    pub(crate) pins: Vec<Pin>,
    pub(crate) late_pin: Option<LatePin>,
    /// Applied to the index if the command fails.
    pub(crate) undo: Vec<Change>,
    pub(crate) outcome: Result<Effects, Stop>,
    pub(crate) holds_permit: bool,
    /// Its caller acknowledges nothing yet, so its commit need not be synced.
    pub(crate) is_provisional: bool,
    bytes: usize,
}

impl Queued {
    pub(crate) fn new<T: Send + 'static>(
        bytes: usize,
        mut apply: impl FnMut(&mut Tx<'_>) -> Result<T, Stop> + Send + 'static,
    ) -> (Self, oneshot::Receiver<Result<T, Stop>>) {
        Self::interactive(bytes, move |tx, _| Poll::Ready(apply(tx)))
    }

    /// A command that can wait for its caller. The transaction stays open meanwhile, and no other command runs.
    pub(crate) fn interactive<T: Send + 'static>(
        bytes: usize,
        apply: impl FnMut(&mut Tx<'_>, &mut Context<'_>) -> Poll<Result<T, Stop>> + Send + 'static,
    ) -> (Self, oneshot::Receiver<Result<T, Stop>>) {
        let (reply, result) = oneshot::channel();
        let (command, outcome) = (Box::new(Call { apply, value: None, reply }), Ok(Effects::default()));
        let (pins, late_pin, undo, holds_permit, is_provisional) = Default::default();
        (Self { command, pins, late_pin, undo, outcome, holds_permit, is_provisional, bytes }, result)
    }

    pub(crate) fn with_pins(self, pins: Vec<Pin>) -> Self {
        Self { pins, ..self }
    }

    pub(crate) fn with_undo(self, undo: Vec<Change>) -> Self {
        Self { undo, ..self }
    }
}

pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    filled: Notify,
    pub(crate) room: Semaphore,
}

#[derive(Default)]
struct Waiting {
    commands: VecDeque<Queued>,
    has_ended: bool,
}

impl Queue {
    pub(crate) fn new(size: usize) -> Self {
        Self { waiting: Mutex::default(), filled: Notify::new(), room: Semaphore::new(size) }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.lock().commands.len()
    }

    /// Waits for room. Like [`Self::push_now`], it drops the command if the queue has ended.
    pub(crate) async fn push(&self, queued: Queued) {
        if let Ok(permit) = self.room.acquire().await {
            permit.forget();
            self.push_now(Queued { holds_permit: true, ..queued });
        }
    }

    /// For settlements and maintenance, whose number is bounded by the messages in the index.
    pub(crate) fn push_now(&self, queued: Queued) {
        let mut waiting = self.waiting.lock();
        if waiting.has_ended {
            return;
        }
        waiting.commands.push_back(queued);
        // Only the first command can find the writer asleep.
        if waiting.commands.len() == 1 {
            self.filled.notify_one();
        }
    }

    /// Refuses new commands. The writer finishes those that are queued.
    pub(crate) fn end(&self) {
        self.waiting.lock().has_ended = true;
        self.filled.notify_one();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.waiting.lock().has_ended
    }

    /// Fails all current and future commands, because there is no writer.
    pub(crate) fn abort(&self) {
        *self.waiting.lock() = Waiting { commands: VecDeque::new(), has_ended: true };
        self.room.close();
    }

    /// Waits for the next group. It is empty when the queue has ended and is drained.
    pub(crate) async fn take(&self, max_count: usize, max_bytes: usize) -> Vec<Queued> {
        loop {
            {
                let mut waiting = self.waiting.lock();
                if waiting.has_ended || !waiting.commands.is_empty() {
                    let mut bytes = 0;
                    let fits = |queued: &&Queued| {
                        bytes += queued.bytes;
                        bytes <= max_bytes
                    };
                    let count = waiting.commands.iter().take(max_count).take_while(fits).count();
                    let count = count.max(1).min(waiting.commands.len());
                    return waiting.commands.drain(..count).collect();
                }
            }
            self.filled.notified().await;
        }
    }
}
