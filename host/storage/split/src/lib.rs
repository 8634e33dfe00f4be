//! The engine for a broker and a store that share no transaction.
