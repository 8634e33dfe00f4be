//! Operator requests and responses.
