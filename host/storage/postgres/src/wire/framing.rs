//! Follows the message boundaries of the driver's traffic, to tell when no request is in flight.

const SYNC: u8 = b'S';
const QUERY: u8 = b'Q';
const READY_FOR_QUERY: u8 = b'Z';

/// One direction of a connection. A message has a tag, a length that counts its own four bytes, and a body.
#[derive(Default)]
struct Frames {
    header: [u8; 5],
    header_length: usize,
    remaining_body: usize,
}

impl Frames {
    /// Returns how many headers with one of the `tags` end in these bytes.
    fn advance(&mut self, mut bytes: &[u8], tags: &[u8]) -> u64 {
        let mut count = 0;
        loop {
            let skipped = self.remaining_body.min(bytes.len());
            self.remaining_body -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else { return count };
            bytes = rest;
            self.header[self.header_length] = *byte;
            self.header_length += 1;
            if self.header_length == self.header.len() {
                let [tag, length @ ..] = self.header;
                self.header_length = 0;
                self.remaining_body = (u32::from_be_bytes(length) as usize).saturating_sub(length.len());
                count += u64::from(tags.contains(&tag));
            }
        }
    }

    fn is_at_boundary(&self) -> bool {
        self.header_length == 0 && self.remaining_body == 0
    }
}

/// The server ignores a `Sync` during `COPY FROM`, so a connection never counts as idle after one. Only imports copy,
/// on connections of their own.
pub(super) struct Traffic {
    sent: Frames,
    received: Frames,
    requests: u64,
    responses: u64,
}

impl Default for Traffic {
    fn default() -> Self {
        // The startup message has no tag. Like `Sync`, it is answered with `ReadyForQuery`.
        let sent = Frames { header: [SYNC, 0, 0, 0, 0], header_length: 1, remaining_body: 0 };
        Self { sent, received: Frames::default(), requests: 0, responses: 0 }
    }
}

impl Traffic {
    pub(super) fn record_sent(&mut self, bytes: &[u8]) {
        self.requests += self.sent.advance(bytes, &[SYNC, QUERY]);
    }

    pub(super) fn record_received(&mut self, bytes: &[u8]) {
        self.responses += self.received.advance(bytes, &[READY_FOR_QUERY]);
    }

    pub(super) fn is_idle(&self) -> bool {
        let has_sent_whole_request = self.sent.is_at_boundary() && matches!(self.sent.header[0], SYNC | QUERY);
        has_sent_whole_request && self.received.is_at_boundary() && self.requests == self.responses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_response_ends_a_request_however_the_bytes_are_split() {
        let exchanges: [(&[u8], &[u8]); 3] = [
            (b"\0\0\0\x09\0\x03\0\0\0", b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I"),
            (b"C\0\0\0\x06S\0S\0\0\0\x04", b"3\0\0\0\x04Z\0\0\0\x05I"),
            (b"Q\0\0\0\x05\0S\0\0\0\x04", b"D\0\0\0\x0aZ\0\0\0\x05IZ\0\0\0\x05IZ\0\0\0\x05I"),
        ];
        for size in 1..25 {
            let mut traffic = Traffic::default();
            for (request, response) in exchanges {
                for chunk in request.chunks(size) {
                    traffic.record_sent(chunk);
                    assert!(!traffic.is_idle());
                }
                for chunk in response.chunks(size) {
                    assert!(!traffic.is_idle());
                    traffic.record_received(chunk);
                }
                assert!(traffic.is_idle());
            }
        }
    }
}
