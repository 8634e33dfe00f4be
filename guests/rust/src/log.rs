//! Writes to the host's log, which adds the message's ids: `log::info(format_args!("charged {cents}"))`.

use std::fmt::Display;

use crate::imports::log::{Level, write};

/// Logs at the debug level.
pub fn debug(text: impl Display) {
    write(Level::Debug, &text.to_string());
}

/// Logs at the info level.
pub fn info(text: impl Display) {
    write(Level::Info, &text.to_string());
}

/// Logs at the warning level.
pub fn warn(text: impl Display) {
    write(Level::Warn, &text.to_string());
}

/// Logs at the error level.
pub fn error(text: impl Display) {
    write(Level::Error, &text.to_string());
}
