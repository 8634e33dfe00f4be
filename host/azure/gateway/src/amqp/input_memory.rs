//! Charges a connection's incoming messages to the host's memory budget, from their first frame until their commit.

use std::future::pending;

use sprag_intake::{Refusal, Reservation, Usage};

use super::peer::Peer;

#[derive(Default)]
pub(super) struct InputMemory {
    reservation: Reservation,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Charged,
    /// The connection holds memory that only more input can free.
    Receiving,
    Waiting,
    /// The budget has refused more, so the connection first has to commit what it holds.
    Draining,
}

impl InputMemory {
    /// Adjusts the charge to what the connection holds. Closes the connection if it can get no memory.
    pub(super) fn update(&mut self, peer: &mut Peer) {
        let (partial, uncommitted) = (peer.amqp().partial_bytes(), peer.uncommitted_bytes());
        // A message is decoded as soon as its last frame arrives, so its parts already cost the full price.
        self.state = match self.reservation.try_charge(Usage::processing(partial + uncommitted)) {
            Ok(true) if partial > 0 && uncommitted == 0 => State::Receiving,
            Ok(true) => State::Charged,
            Ok(false) => State::Waiting,
            Err(_) if uncommitted > 0 => State::Draining,
            Err(refusal) => {
                peer.refuse(refusal);
                self.reservation = Reservation::default();
                State::Charged
            }
        };
    }

    /// A connection is read only while everything that it holds is charged.
    pub(super) fn allows_input(&self) -> bool {
        matches!(self.state, State::Charged | State::Receiving)
    }

    /// Returns when to call [`Self::update`] again, or why the connection has to close. Cancel safe.
    pub(super) async fn changed(&self) -> Result<(), Refusal> {
        match self.state {
            State::Receiving => Err(self.reservation.until_too_slow().await),
            State::Waiting => {
                self.reservation.wait_for_turn().await;
                Ok(())
            }
            State::Charged | State::Draining => pending().await,
        }
    }
}
