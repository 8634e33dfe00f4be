//! What `run` owes to whatever started it: the manager of services that waits for it, and as the first process of a container the processes that
//! nobody else is left to wait for.

use std::{env, os::unix::net::UnixDatagram};

use rustix::process::{WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;

/// Tells systemd (`Type=notify`), or whoever else asks by `NOTIFY_SOCKET`, how far the host is. Nobody else hears it.
pub(crate) fn tell(state: &str) {
    let Some(name) = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return };
    let told = UnixDatagram::unbound().and_then(|socket| socket.send_to(state.as_bytes(), &name));
    if let Err(error) = told {
        tracing::warn!("cannot send {state:?} to NOTIFY_SOCKET: {error}");
    }
}

/// The first process of a container inherits those whose parents have ended, such as what a shell left behind that somebody ran in there. One that has
/// ended keeps its number until it was waited for.
///
/// Only for a host that starts no process itself: it waits for all of them.
pub(crate) fn wait_for_orphans() -> Result<(), Failure> {
    if std::process::id() != 1 {
        return Ok(());
    }
    let mut ended =
        signal(SignalKind::child()).map_err(|error| Failure::failed(format!("cannot listen for SIGCHLD: {error}")))?;
    tokio::spawn(async move {
        loop {
            // Several may have ended at one signal. An error says that there are none.
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            if ended.recv().await.is_none() {
                return;
            }
        }
    });
    Ok(())
}
