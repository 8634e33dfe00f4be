//! Loopback ports that stay available while their server restarts.

use std::{net::TcpListener, ops::Range};

/// Below the ports that the kernel assigns to other sockets.
const RANGE: Range<u16> = 12_000..20_000;
const COUNT: u16 = 4;

/// Four consecutive ports.
pub(super) struct Ports {
    pub(super) first: u16,
    /// Holding the fifth port reserves the block against other tests.
    _reservation: TcpListener,
}

impl Ports {
    pub(super) fn reserve() -> Self {
        let blocks = RANGE.step_by(usize::from(COUNT) + 1);
        // Starting at different blocks keeps a finished test's reconnecting clients away from the next test's server.
        let start = std::process::id() as usize % (blocks.len() / 2);
        blocks
            .skip(start)
            .filter_map(|first| Some(Self { first, _reservation: bind(first + COUNT)? }))
            .find(Self::are_free)
            .expect("find free ports")
    }

    pub(super) fn are_free(&self) -> bool {
        (self.first..self.first + COUNT).all(|port| bind(port).is_some())
    }
}

fn bind(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}
