//! Messages that no handler can process, and the end of a backoff.
