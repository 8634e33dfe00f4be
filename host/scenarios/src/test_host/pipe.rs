//! The lines of JSON on standard input and output.

use std::io::{self, Write as _};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

#[derive(Default)]
pub(super) struct Pipe {
    /// The first error of an exchange. It ends the server once the worker has returned.
    error: Mutex<Option<io::Error>>,
    live_instance: Mutex<Option<u64>>,
}

impl Pipe {
    pub(super) fn write(&self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        let mut output = io::stdout().lock();
        output.write_all(&line)?;
        output.flush()
    }

    /// `None` once the test's process has closed the pipe.
    pub(super) fn read<T: DeserializeOwned>(&self) -> io::Result<Option<T>> {
        let mut line = String::new();
        if io::stdin().read_line(&mut line)? == 0 {
            return Ok(None);
        }
        Ok(Some(serde_json::from_str(&line)?))
    }

    /// Blocks the runtime until the client has replied, so a task takes no time for the worker. `None` if the pipe has
    /// failed, which [`Self::check`] reports.
    pub(super) fn exchange<T: DeserializeOwned>(&self, value: &impl Serialize) -> Option<T> {
        let mut error = self.error.lock();
        if error.is_some() {
            return None;
        }
        let reply = self.write(value).and_then(|()| self.read()?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()));
        reply.map_err(|cause| *error = Some(cause)).ok()
    }

    pub(super) fn check(&self) -> io::Result<()> {
        self.error.lock().take().map_or(Ok(()), Err)
    }

    /// The only instance of a workflow's function that the client can continue.
    pub(super) fn live_instance(&self) -> Option<u64> {
        *self.live_instance.lock()
    }

    pub(super) fn set_live_instance(&self, instance: Option<u64>) {
        *self.live_instance.lock() = instance;
    }
}
