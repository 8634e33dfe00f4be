//! Serials, row-level security and locked keys.
