//! What a configuration means where it states nothing.
