//! Watches the engine's size: its limits, the forecast of its growth, and dropping history to make room.

mod dropping;
mod forecast;
mod limits;
mod monitor;

pub(crate) use self::{limits::check, monitor::StorageMonitor};
