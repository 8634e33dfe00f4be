//! A fake of a WebSocket and of the server's route behind it. It passes text frames between a worker and a hub.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::Value;
use sprag_worker::services::{Connection, Frames, WorkerFrame};
use tokio::{
    sync::mpsc::{self, UnboundedReceiver, UnboundedSender},
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use crate::simulation::{cluster::Host, random::millis};

enum Sent {
    Text(String),
    /// The close frame with the code 1000.
    Leave,
}

/// The worker's end. Dropping it closes the connection once the frames under way have arrived.
pub(super) struct Link {
    path: Arc<Path>,
    to_host: UnboundedSender<Sent>,
    from_host: UnboundedReceiver<String>,
    server: JoinHandle<()>,
}

struct Path {
    host: Arc<Host>,
    stalled_until: Mutex<Instant>,
}

impl Link {
    pub(super) fn open(host: Arc<Host>) -> Self {
        let path = Arc::new(Path { host, stalled_until: Mutex::new(Instant::now()) });
        let ((to_host, from_worker), (to_worker, from_host)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let served = Arc::clone(&path);
        let server = tokio::spawn(async move {
            // A crash of the host closes the connection.
            _ = served.host.process.run(served.serve(from_worker, &to_worker)).await;
            served.pass_stall().await;
        });
        Self { path, to_host, from_host, server }
    }

    /// A frame for a closed connection is lost.
    pub(super) fn send(&self, frame: &Value) {
        _ = self.to_host.send(Sent::Text(frame.to_string()));
    }

    pub(super) fn leave(self) {
        _ = self.to_host.send(Sent::Leave);
    }

    /// `None` when the connection has closed.
    pub(super) async fn receive(&mut self) -> Option<Value> {
        Some(serde_json::from_str(&self.from_host.recv().await?).expect("a host's frame is JSON"))
    }

    pub(super) fn stall(&self, duration: Duration) {
        *self.path.stalled_until.lock() = Instant::now() + duration;
    }

    pub(super) fn reset(self) {
        self.server.abort();
    }
}

impl Path {
    async fn serve(&self, mut from_worker: UnboundedReceiver<Sent>, to_worker: &UnboundedSender<String>) {
        let hub = self.host.hub.as_ref().expect("each host has a hub");
        let Some(Sent::Text(first)) = self.arrive(&mut from_worker).await else { return };
        let WorkerFrame::Hello(hello) = parse(first) else { panic!("the first frame is a hello") };
        let Ok((connection, frames)) = hub.connect(hello).await else { return };
        let has_left = tokio::select! {
            has_left = self.read(&connection, &mut from_worker) => has_left,
            () = self.write(frames, to_worker) => false,
        };
        if has_left {
            connection.leave().await;
        }
    }

    /// Returns whether the worker has closed normally.
    async fn read(&self, connection: &Connection, from_worker: &mut UnboundedReceiver<Sent>) -> bool {
        loop {
            match self.arrive(from_worker).await {
                Some(Sent::Text(text)) => {
                    if connection.receive(parse(text)).is_err() {
                        return false;
                    }
                }
                Some(Sent::Leave) => return true,
                None => return false,
            }
        }
    }

    async fn write(&self, mut frames: Frames, to_worker: &UnboundedSender<String>) {
        while let Ok(frame) = frames.next().await {
            self.travel().await;
            // The worker may have abandoned the connection, which the host does not know yet.
            _ = to_worker.send(frame.encode());
        }
    }

    async fn arrive(&self, from_worker: &mut UnboundedReceiver<Sent>) -> Option<Sent> {
        let sent = from_worker.recv().await;
        self.travel().await;
        sent
    }

    async fn travel(&self) {
        sleep(millis(&[(1, 3)])).await;
        self.pass_stall().await;
        self.host.process.wait_until_running().await;
    }

    async fn pass_stall(&self) {
        let until = *self.stalled_until.lock();
        sleep_until(until).await;
    }
}

fn parse(text: String) -> WorkerFrame {
    WorkerFrame::parse(text.into()).expect("the worker's frames are valid")
}
