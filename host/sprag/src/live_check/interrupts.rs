//! The signals that interrupt a live check.

use std::io;

use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

/// Counts requests to stop. The first starts the cleanup and the second abandons it.
pub(super) struct Interrupts(watch::Sender<u32>);

impl Interrupts {
    pub(super) fn listen() -> io::Result<Self> {
        let count = watch::Sender::new(0);
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            let mut signals = signal(kind)?;
            let count = count.clone();
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    count.send_modify(|count| *count += 1);
                    // A closing terminal and `timeout` signal both the process and its group, so only Ctrl-C repeats.
                    if kind != SignalKind::interrupt() {
                        break;
                    }
                }
            });
        }
        Ok(Self(count))
    }

    pub(super) fn has_any(&self) -> bool {
        *self.0.borrow() > 0
    }

    pub(super) async fn wait_for(&self, count: u32) {
        self.0.subscribe().wait_for(|seen| *seen >= count).await.expect("this value holds the sender");
    }
}
