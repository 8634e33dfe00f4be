//! Repairing failures: concurrent actions, unsupported events, a full engine.
