//! Requests stay within the memory budget and their permissions, and secrets stay hidden.
