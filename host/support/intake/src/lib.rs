//! What the clients of any listener can make a host hold: connections, and the memory of their requests.
//!
//! Start at [`Reservation`], which charges one request to the host's [`Budget`]. `lanes` decides which request gets
//! memory when it is short. [`listener`] serves HTTP with a time limit for silent connections.

mod budget;
mod lanes;
pub mod listener;
mod reservation;
#[cfg(test)]
mod tests;

pub use self::{
    budget::{Budget, Room},
    reservation::{Refusal, Reservation, Usage, largest_body, set_budget},
};
