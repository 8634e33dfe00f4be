//! The process signals that stop or reload a host.

use std::{
    io::{self, IsTerminal as _},
    sync::Arc,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::Notify,
};

use crate::failure::Failure;

pub(crate) struct ProcessSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    reload: Arc<Notify>,
    had_terminal: bool,
}

impl ProcessSignals {
    pub(crate) fn listen() -> Result<Self, Failure> {
        let listen =
            |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")));
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
            reload: Arc::default(),
            had_terminal: io::stderr().is_terminal(),
        })
    }

    /// Notified for each SIGHUP that [`Self::recv`] receives.
    pub(crate) fn reload_requests(&self) -> Arc<Notify> {
        Arc::clone(&self.reload)
    }

    /// Waits for a signal to stop, and forwards reload requests meanwhile.
    pub(crate) async fn recv(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hangup.recv() => {}
            }
            // Closing a terminal also sends SIGHUP. A host that stayed would hold its ports and data folder unseen.
            if self.had_terminal && !io::stderr().is_terminal() {
                std::process::exit(128 + SignalKind::hangup().as_raw_value());
            }
            self.reload.notify_one();
        }
    }
}
